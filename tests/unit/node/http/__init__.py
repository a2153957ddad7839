"""The HTTP interface of a real node, asked over real connections."""
