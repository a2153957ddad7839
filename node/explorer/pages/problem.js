// What an error code means, and the page for addresses that lead nowhere.
import { html } from "../vendor/preact-htm.js";
import { useAnswer } from "../live.js";
import { Missing, Table } from "../components.js";

export function problem({ id, kind }) {
  const isKnown = kind === "problems";
  const { data, error } = useAnswer(isKnown ? `/v1/problems${id && `/${id}`}` : null);
  if (!isKnown) return html`<h1>No such page</h1><p class="lead">The <a href="/">overview</a> leads everywhere.</p>`;
  if (!data) return html`<${Missing} error=${error}/>`;
  if (id) return html`<p class="verdict">${data.code}</p><h1>${data.title}</h1><p class="lead">${data.advice}</p>
    <p class="more"><a href="/problems">All codes</a></p>`;
  return html`<h1>Error codes</h1><p class="lead">What a refusal means, and what to do about it.</p>
    <${Table} head=${["Code", "Means"]} rows=${data.items.map((one) => ({
      cells: [html`<a class="opens" href="/problems/${one.code}">${one.code}</a>`, one.title],
    }))}/>`;
}
