// What the page of a transaction, an account or another object shows while it has no data.
//
// People shorten the id in a link, or write a name in its place. The node's error for that is meant
// for developers, so the page searches for the text instead.
import { html } from "./vendor/preact-htm.js";
import { useResource } from "./api.js";
import { LoadingOrError, Quote, Table } from "./components.js";
import { useLive } from "./live.js";
import { describeMatch, fetchResults } from "./search.js";

/** The node's errors for an id that is malformed or empty. */
const NO_ID_CODES = ["invalid_parameter", "unknown_path"];

/**
 * `noun` names the kind of object, and `error` is from the request for `id`. Set `isAnyTextAnId` if
 * the node accepts ids of any form, so that "not found" is its answer to a shortened one too.
 */
export function MissingObject({ noun, id, error, isAnyTextAnId = false }) {
  const needsSearch = NO_ID_CODES.includes(error?.code) || (isAnyTextAnId && error?.code === "not_found");
  if (!needsSearch) return html`<${LoadingOrError} error=${error} />`;
  const text = id.trim();
  if (text) return html`<${SearchResults} noun=${noun} text=${text} />`;
  return html`
    <h1>Which ${noun}?</h1>
    <p class="lead">This link names no ${noun}. Use the search field to find one.</p>`;
}

/** No result opens by itself, because a name or a shortened id in a link can fit the wrong object. */
function SearchResults({ noun, text }) {
  // The note on an empty result depends on whether the node is ready.
  const { data: results } = useResource(text, useLive().status?.ready, fetchResults);
  if (!results) return null;
  const rows = results.items.map((result) => ({
    cells: [
      html`<span><a class="row-link asset" href=".${result.page}">${result.name}</a>${describeMatch(result)}</span>`,
      result.kind,
    ],
  }));
  return html`
    <h1>Search results</h1>
    <p class="lead">No ${noun} has exactly the id <${Quote} text=${text} />, so this page searched for that text.</p>
    ${results.note && html`<p class="lead">${results.note}</p>`}
    ${rows.length > 0 && html`<section class="section"><${Table} columns=${["Result", "Kind"]} rows=${rows} /></section>`}`;
}
