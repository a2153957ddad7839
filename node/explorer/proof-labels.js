// Asks the node for the labels that a proof lacks: the names of its accounts and organisations, and
// the decimal places of its assets. They come from the state, which even a pruned node has.
import { html, useState } from "./vendor/preact-htm.js";
import { request, requestEach } from "./api.js";
import { isAssetId } from "./client/codec.js";
import { ADDRESS_PATTERN, TEXT_FIELDS } from "./fields.js";
import { asSentence, isTitle } from "./format.js";

const ORGANISATION_FIELDS = ["agencies", "organisation", "regulator_organisation"];

/** Return [field name, text] for every string in a value. A list's items have the list's name. */
function textsIn(value, name = "") {
  if (typeof value === "string") return TEXT_FIELDS.includes(name) ? [] : [[name, value]];
  if (Array.isArray(value)) return value.flatMap((item) => textsIn(item, name));
  return Object.entries(value ?? {}).flatMap(([field, item]) => textsIn(item, field));
}

const isDivisibleAsset = ([name, text]) => name === "asset" && isAssetId(text) && !isTitle(text);
/** The holder of a charge or caveat is shown with its sponsor. */
const isHolder = ([name, text]) => name === "holder" && ADDRESS_PATTERN.test(text);
const toParty = ({ name, account, organisation_name }) => ({ name, organisation: account.organisation, organisation_name });

/** Say which parts of the verdict on a proven transaction or record are not proven. */
export function labelsNote(subject) {
  const texts = textsIn(subject);
  const note = texts.some(isDivisibleAsset)
    ? "Names and decimal places are this node's word. The minor units, addresses and ids are proven."
    : "Names are this node's word. The addresses and ids are proven.";
  return texts.some(isHolder) ? `${note} Sponsors are today's, and are not proven.` : note;
}

/**
 * Look up the labels for a proven transaction or record.
 * @param {object} subject
 * @param {RequestInit} [options]
 * @returns {Promise<object>} `parties`, `organisations` and `decimals` as in the API, without the ids
 *   that the node does not know. If a request fails, they are empty, and there is an `error`.
 */
export async function loadLabels(subject, options) {
  const texts = textsIn(subject);
  async function lookUp(collection, isWanted, read) {
    const ids = [...new Set(texts.filter(isWanted).map(([, text]) => text))];
    const load = (id) => request(`/v1/${collection}/${encodeURIComponent(id)}`, options).catch(ignoreNotFound);
    const responses = await requestEach(ids, load);
    return Object.fromEntries(ids.flatMap((id, index) => (responses[index] ? [[id, read(responses[index])]] : [])));
  }
  const isAccount = ([, text]) => ADDRESS_PATTERN.test(text);
  const isOrganisation = ([name]) => ORGANISATION_FIELDS.includes(name);
  try {
    return {
      parties: await lookUp("accounts", isAccount, toParty),
      organisations: await lookUp("organisations", isOrganisation, ({ name }) => name),
      decimals: await lookUp("assets", isDivisibleAsset, ({ asset }) => asset.decimals),
    };
  } catch (error) {
    return { parties: {}, organisations: {}, decimals: {}, error };
  }
}

function ignoreNotFound(error) {
  if (error.code !== "not_found") throw error;
}

/**
 * Return the `labels` of a subject, and the `note` that says where they come from. If the `first`
 * result of `loadLabels` has failed, the note offers to ask again.
 */
export function useLabels(subject, first) {
  const [labels, setLabels] = useState(first);
  const retry = async () => setLabels(await loadLabels(subject));
  const failure = html`<p class="actions">
    <span>The node did not supply names and decimal places. ${asSentence(labels.error?.message)}</span>
    <button class="button" type="button" onClick=${retry}>Ask the node again</button>
  </p>`;
  const origin = html`<p class="muted">${labelsNote(subject)}</p>`;
  return { labels, note: labels.error ? failure : origin };
}
