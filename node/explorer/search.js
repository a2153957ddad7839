// The search field in the site header, with its list of suggestions.
import { html, useRef, useState } from "./vendor/preact-htm.js";
import { NODE_URL, request } from "./api.js";
import { asSentence, formatList } from "./format.js";
import { live } from "./live.js";

const ARROW_STEPS = { ArrowDown: 1, ArrowUp: -1 };
const NO_SELECTION = -1;

/** The longest query that the node accepts, in characters. */
const QUERY_LENGTH_MAX = 256;
/** The most ids, and the most heights, that are taken from one text. Each costs a request. */
const REFERENCES_MAX = 10;
const WHOLE_ID = /(?<![a-z0-9])(?:0x)?([0-9a-f]{64}|mbi1[a-z0-9]{38})(?![a-z0-9])/g;
/** What a line break leaves in an id, also in a quoted e-mail. */
const BREAK = /[\s>]+/g;
/** The lookahead finds matches that overlap, because a word beside an id can look like a part of it. */
const BROKEN_ID =
  /(?<![a-z0-9])(?=(?:0x)?([0-9a-f](?:[\s>]*[0-9a-f]){63}|m(?:[\s>]*[a-z0-9]){41})(?![a-z0-9]))/g;
/** A row of numbers is no hash, and the alphabet of addresses keeps ordinary words from forming one. */
const JOINED_ID = /^(?:(?!\d+$)[0-9a-f]{64}|mbi1[02-9ac-hj-np-z]{38})$/;
const HEIGHT = /(?<![a-z])(?:block|height)[\s:=#"/]*(\d{1,3}(?:,\d{3})+|\d{1,15})(?![\w…])/g;
/** Mail programs insert such characters to break a long word. */
const INVISIBLE = /\p{Cf}/gu;

const TOO_LONG = "This text is too long to search, and has no whole id, address or block number.";
const ONLY_THE_FIRST = `Only the first ${REFERENCES_MAX} ids and block numbers were searched.`;
const MAY_BE_MORE = "There may be more. Type the whole id.";
const MAY_BE_IMITATED = "A shortened id can be imitated. Compare the whole id before you choose.";
/** A statement shows memos and idempotency keys, so an empty result could be read as "not paid". */
const NOT_SEARCHED = "Memos and idempotency keys are not searched.";
const BY_WORDS = "Nothing matches the whole text, so these results match only its words.";
const NOT_READY = "This node is not ready, and may lack the latest blocks.";
const MAY_BE_BEHIND = "No results on this node, which is not ready and may lack the latest blocks.";

/**
 * Return the `items` that match a query, and a `note` if they are not the whole answer. If
 * `needsChoice` is set, no item may be opened unless the user has chosen it.
 */
export async function fetchResults(query) {
  if (!query) return null;
  const ids = findIds(query);
  const heights = findAll(query, HEIGHT);
  const fits = [...query].length <= QUERY_LENGTH_MAX;
  try {
    // The node reads one id among other words, but a height only by itself.
    if (fits && ids.length <= 1 && heights.length === 0) return await searchWhole(query);
    if (ids.length + heights.length === 0) return { items: [], note: TOO_LONG };
    return await searchReferences(ids, heights, fits ? query : null);
  } catch (error) {
    return { items: [], note: `The search failed. ${error.message}` };
  }
}

const askNode = (query) => request(`/v1/search?q=${encodeURIComponent(query)}`);

/** Return the distinct texts that a pattern captures, in lower case. */
function findAll(text, pattern) {
  const matches = text.replace(INVISIBLE, "").toLowerCase().matchAll(pattern);
  return [...new Set(matches.map((match) => match[1]))];
}

/** Return the distinct ids in a text, including those that are broken across lines. */
function findIds(text) {
  const joined = findAll(text, BROKEN_ID).map((id) => id.replace(BREAK, ""));
  return [...new Set([...findAll(text, WHOLE_ID), ...joined.filter((id) => JOINED_ID.test(id))])];
}

/**
 * Look up each id and height of a pasted text, such as an error message. The whole `text` is
 * searched too unless it is null, because it may be a link, or a title such as "LAND:BLOCK 5".
 */
async function searchReferences(ids, heights, text) {
  const whole = text === null || ids.length > 1 ? { items: [] } : await searchWhole(text);
  const isByWords = whole.items.some((item) => item.matched_words?.length > 0);
  const isExact = whole.items.length > 0 && !whole.needsChoice;
  if (isExact && ids.length + heights.length === 1) return whole;
  const searches = await Promise.all([
    ...ids.slice(0, REFERENCES_MAX).map(searchId),
    ...heights.slice(0, REFERENCES_MAX).map(searchHeight),
  ]);
  // A height beside a single id only says where that id is, so the text is about the id.
  const subjects = (ids.length || heights.length) === 1 ? searches[0].items : [];
  const hasFound = searches.some((search) => search.items.length > 0);
  if (whole.items.length > 0 && !(isByWords && hasFound)) searches.unshift(whole);
  const items = searches.flatMap((search) => search.items).filter(isFirstOfItsObject);
  const notes = searches.map((search) => search.note);
  if (Math.max(ids.length, heights.length) > REFERENCES_MAX) notes.push(ONLY_THE_FIRST);
  const note = [...new Set(notes)].filter(Boolean).join(" ");
  const isSingle = subjects.length === 1 && isSameObject(subjects[0], items[0]);
  return { items, needsChoice: !isSingle || searches.some((search) => search.needsChoice), note };
}

const isSameObject = (a, b) => a.kind === b.kind && a.name === b.name;

function isFirstOfItsObject(item, index, items) {
  return index === items.findIndex((other) => isSameObject(item, other));
}

async function searchId(id) {
  const { items, needsChoice, note } = await searchWhole(id);
  return { items, needsChoice, note: note && `${id}: ${note}` };
}

async function searchHeight(height) {
  const response = await askNode(`block ${height}`);
  const items = response.items.filter(({ kind }) => kind === "Block");
  if (items.length > 0) return { items };
  const notes = [
    `This node has no block ${height}.`,
    response.first_height > 0 && `Its history begins at block ${response.first_height}.`,
    live.status?.ready === false && NOT_READY,
  ];
  return { items, note: notes.filter(Boolean).join(" ") };
}

async function searchWhole(query) {
  const response = await askNode(query);
  const { has_more: hasMore, is_shortened: isShortened } = response;
  const found = [...unknownTransactions(response), ...response.items.map(withOrganisationId)];
  const isByWords = found.some((item) => item.matched_words?.length > 0);
  const pages = linkedPages(query);
  if (pages.length > 0 && isByWords) return { items: pages };
  const items = found.length > 0 ? found : pages;
  if (response.address_problem) {
    const notes = [asSentence(response.address_problem), live.status?.ready === false && NOT_READY];
    // A name can imitate an address, so no result is opened unless the user chooses it.
    return { items, needsChoice: found.length > 0, note: notes.filter(Boolean).join(" ") };
  }
  if (items.length === 0) return { items, note: `${explainNoResults(response)} ${NOT_SEARCHED}` };
  const notes = [isByWords && BY_WORDS, isShortened && MAY_BE_IMITATED, hasMore && MAY_BE_MORE];
  if (isByWords) notes.push(NOT_SEARCHED, live.status?.ready === false && NOT_READY);
  return { items, needsChoice: isShortened || isByWords, note: notes.filter(Boolean).join(" ") };
}

/** A payment that the node has forgotten still has a page, which says what the payer can do. */
function unknownTransactions({ unknown_id: id }) {
  return id ? [{ kind: "No such transaction here", name: id, page: `/tx/${id}` }] : [];
}

/** Organisations can have the same name. */
function withOrganisationId(result) {
  if (result.kind !== "Organisation") return result;
  return { ...result, name: `${result.name} (${result.page.split("#")[1]})` };
}

/** The node finds the object in a link. This finds the pages without one, such as Orders. */
function linkedPages(query) {
  if (!query.startsWith(`${NODE_URL}/`)) return [];
  const page = query.slice(NODE_URL.length);
  return [{ kind: "Page", name: page, page }];
}

function explainNoResults({ has_more: hasMore, first_height: firstHeight }) {
  if (live.status?.ready === false) return MAY_BE_BEHIND;
  if (hasMore) return MAY_BE_MORE;
  return firstHeight ? `No results since block ${firstHeight}.` : "No results on this chain.";
}

export function describeMatch({ matched_words: words = [] }) {
  if (words.length === 0) return null;
  return html`<span class="memo">matches ${formatList(words.map((word) => `“${word}”`))}</span>`;
}

/** The search field. It calls `navigate` with the path of the chosen result. */
export function Search({ navigate }) {
  const [response, setResponse] = useState(null);
  const results = response?.items;
  const [selected, setSelected] = useState(0);
  const latestRequest = useRef(0); // The sequence number of the latest search request.
  const input = useRef();
  const hasResults = Boolean(results?.length);

  /**
   * Show the results for the field's text, unless the user has moved on meanwhile. Return the one
   * that is selected, if any.
   */
  async function search() {
    latestRequest.current += 1;
    const thisRequest = latestRequest.current;
    const query = input.current.value.trim();
    const latest = await fetchResults(query);
    if (thisRequest !== latestRequest.current) return undefined;
    setResponse(latest && { ...latest, query });
    const index = latest?.needsChoice ? NO_SELECTION : 0;
    setSelected(index);
    return latest?.items[index];
  }

  function onKeyDown(event) {
    const step = ARROW_STEPS[event.key];
    if (step && hasResults) {
      event.preventDefault();
      const next = selected + step;
      setSelected(next < 0 ? results.length - 1 : next % results.length);
    }
    if (event.key === "Escape") close();
  }

  async function onSubmit(event) {
    event.preventDefault();
    // On a slow link, the list may still show the results for an earlier text.
    const isCurrent = hasResults && response.query === input.current.value.trim();
    const result = isCurrent ? results[selected] : await search();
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
      <span><span class="asset">${result.name}</span>${describeMatch(result)}</span>
      <span class="muted">${result.kind}</span>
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
      aria-activedescendant=${results?.[selected] ? `search-result-${selected}` : null}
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
