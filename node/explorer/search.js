// The search field in the site header, with its list of suggestions.
import { html, useRef, useState } from "./vendor/preact-htm.js";
import { request } from "./api.js";

const ARROW_STEPS = { ArrowDown: 1, ArrowUp: -1 };

const MAY_BE_MORE = "There may be more. Type the whole id.";
/** A statement shows memos and idempotency keys, so an empty result could be read as "not paid". */
const NOT_SEARCHED = "Memos and idempotency keys are not searched.";

/** Return the `items` that match a query, and a `note` if they are not the whole answer. */
async function fetchResults(query) {
  if (!query) return null;
  try {
    const response = await request(`/v1/search?q=${encodeURIComponent(query)}`);
    const { items, has_more: hasMore, first_height: firstHeight } = response;
    if (items.length > 0) return hasMore ? { items, note: MAY_BE_MORE } : { items };
    const scope = firstHeight ? `since block ${firstHeight}` : "on this chain";
    const outcome = hasMore ? MAY_BE_MORE : `No results ${scope}.`;
    return { items, note: `${outcome} ${NOT_SEARCHED}` };
  } catch (error) {
    return { items: [], note: `The search failed. ${error.message}` };
  }
}

/** The search field. It calls `navigate` with the path of the chosen result. */
export function Search({ navigate }) {
  const [response, setResponse] = useState(null);
  const results = response?.items;
  const [selected, setSelected] = useState(0);
  const latestRequest = useRef(0); // The sequence number of the latest search request.
  const input = useRef();
  const hasResults = Boolean(results?.length);

  /** Show and return the results for the field's text, unless the user has moved on meanwhile. */
  async function search() {
    latestRequest.current += 1;
    const thisRequest = latestRequest.current;
    const query = input.current.value.trim();
    const latest = await fetchResults(query);
    if (thisRequest !== latestRequest.current) return [];
    setResponse(latest && { ...latest, query });
    setSelected(0);
    return latest?.items ?? [];
  }

  function onKeyDown(event) {
    const step = ARROW_STEPS[event.key];
    if (step && hasResults) {
      event.preventDefault();
      setSelected((selected + step + results.length) % results.length);
    }
    if (event.key === "Escape") close();
  }

  async function onSubmit(event) {
    event.preventDefault();
    // On a slow link, the list may still show the results for an earlier text.
    const isCurrent = hasResults && response.query === input.current.value.trim();
    const result = isCurrent ? results[selected] : (await search())[0];
    if (result) open(result);
  }

  function onBlur() {
    latestRequest.current += 1; // A late response must not open a page after the user has left.
    setResponse(null);
  }

  function close() {
    setResponse(null);
    input.current.blur();
  }

  function open(result) {
    input.current.value = "";
    close();
    navigate(`.${result.page}`);
  }

  // Otherwise a press on a result would blur the field, and close the results before the click.
  const keepFocus = (event) => event.preventDefault();
  const renderResult = (result, index) => html`
    <li
      id="search-result-${index}"
      role="option"
      aria-selected=${String(index === selected)}
      onClick=${() => open(result)}
    >
      <span class="asset">${result.name}</span><span class="muted">${result.kind}</span>
    </li>`;

  return html`<form class="search" role="search" onSubmit=${onSubmit}>
    <input
      ref=${input}
      class="field"
      type="search"
      role="combobox"
      placeholder="Name, title, block or id"
      autocomplete="off"
      spellcheck="false"
      aria-label="Search names, titles, blocks and transactions"
      aria-autocomplete="list"
      aria-controls="search-results"
      aria-expanded=${String(hasResults)}
      aria-activedescendant=${hasResults ? `search-result-${selected}` : null}
      onInput=${search}
      onKeyDown=${onKeyDown}
      onBlur=${onBlur}
    />
    <kbd aria-hidden="true">/</kbd>
    <div class="search-results" hidden=${!response} onMouseDown=${keepFocus}>
      <ul id="search-results" role="listbox" aria-label="Results" hidden=${!hasResults}>
        ${results?.map(renderResult)}
      </ul>
      ${response?.note && html`<p class="small muted" role="status">${response.note}</p>`}
    </div>
  </form>`;
}
