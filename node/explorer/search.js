// The search field in the site header, with its list of suggestions.
import { html, useRef, useState } from "./vendor/preact-htm.js";
import { request } from "./api.js";

const ARROW_STEPS = { ArrowDown: 1, ArrowUp: -1 };
/** The results stay open this long after the field loses focus, so that a click can reach them. */
const CLOSE_DELAY_MS = 200;

/** Return the results for a query, or null if the query is empty. */
async function fetchResults(query) {
  if (!query) return null;
  try {
    const response = await request(`/v1/search?q=${encodeURIComponent(query)}`);
    return response.items;
  } catch {
    return [];
  }
}

/** The search field. It calls `navigate` with the path of the chosen result. */
export function Search({ navigate }) {
  const [results, setResults] = useState(null);
  const [selected, setSelected] = useState(0);
  const latestRequest = useRef(0); // The sequence number of the latest search request.
  const input = useRef();
  const hasResults = Boolean(results?.length);

  async function onInput(event) {
    latestRequest.current += 1;
    const thisRequest = latestRequest.current;
    const items = await fetchResults(event.target.value.trim());
    if (thisRequest !== latestRequest.current) return; // The user has typed more in the meantime.
    setResults(items);
    setSelected(0);
  }

  function onKeyDown(event) {
    const step = ARROW_STEPS[event.key];
    if (step && hasResults) {
      event.preventDefault();
      setSelected((selected + step + results.length) % results.length);
    }
    if (event.key === "Escape") close();
  }

  function onSubmit(event) {
    event.preventDefault();
    if (hasResults) open(results[selected]);
  }

  function close() {
    setResults(null);
    input.current.blur();
  }

  function open(result) {
    input.current.value = "";
    close();
    navigate(`.${result.page}`);
  }

  const renderResult = (result, index) => html`
    <li
      id="search-result-${index}"
      role="option"
      aria-selected=${String(index === selected)}
      onPointerDown=${() => open(result)}
    >
      ${result.name}<span class="muted">${result.kind}</span>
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
      onInput=${onInput}
      onKeyDown=${onKeyDown}
      onBlur=${() => setTimeout(() => setResults(null), CLOSE_DELAY_MS)}
    />
    <kbd aria-hidden="true">/</kbd>
    <ul
      id="search-results"
      class="search-results"
      role="listbox"
      aria-label="Results"
      hidden=${!hasResults}
    >
      ${results?.map(renderResult)}
    </ul>
    ${results?.length === 0 && html`<p class="search-results" role="status">No results</p>`}
  </form>`;
}
