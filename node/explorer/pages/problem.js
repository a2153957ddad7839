// The pages that explain error codes (/problems and /problems/CODE), and the page for unknown URLs.
import { html } from "../vendor/preact-htm.js";
import { useResource } from "../api.js";
import { LoadingOrError, StatusLabel, Table } from "../components.js";

/** The router also sends unknown URLs here. `pageName` is the first segment of the URL's path. */
export default function ProblemPage({ pageName, id }) {
  if (pageName !== "problems") {
    return html`
      <h1>Page not found</h1>
      <p class="lead">Check the address, or go to the <a href="./">overview</a>.</p>`;
  }
  return id ? html`<${ErrorCode} code=${id} />` : html`<${ErrorCodeList} />`;
}

function ErrorCode({ code }) {
  const { data: problem, error } = useResource(`/v1/problems/${encodeURIComponent(code)}`);
  if (!problem) return html`<${LoadingOrError} error=${error} />`;
  return html`
    <h1>${problem.title}</h1>
    <${StatusLabel}>${problem.code}<//>
    <p class="lead">${problem.advice}</p>
    <p class="actions"><a href="problems">All error codes</a></p>`;
}

function ErrorCodeList() {
  const { data, error } = useResource("/v1/problems");
  if (!data) return html`<${LoadingOrError} error=${error} />`;
  const rows = data.items.map(({ code, title }) => ({
    cells: [html`<a class="row-link" href="problems/${code}">${code}</a>`, title],
  }));
  return html`
    <h1>Error codes</h1>
    <p class="lead">
      A rejected request or a failed transaction has one of these codes. Select a code to see what
      to do next.
    </p>
    <${Table} columns=${["Code", "Meaning"]} rows=${rows} />`;
}
