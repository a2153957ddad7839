"""Programs for developers that are not tests. They are not installed with the node."""
