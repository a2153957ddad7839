// The part of the overview that leads to one example of each use of the ledger.
//
// Each example is the earliest one in the history of an event type. Payments do not appear in these
// histories, so no amount of them can displace an example or make it harder to find.
import { html } from "./vendor/preact-htm.js";
import { useResource } from "./api.js";
import { Section } from "./components.js";
import { assetPath } from "./format.js";
import { useRefreshKey } from "./live.js";
import { EventSentence } from "./sentences.js";

/** The number of transactions of each event type that are searched for an example. */
const SEARCHED_TRANSACTIONS = 20;
/** An example does not change once it exists, so the histories are reloaded slowly. */
const RELOAD_INTERVAL_MS = 30_000;

const MONEY = ["deposit", "e_money"];

const isDelivery = ({ events }) => events.some(({ outcome }) => outcome === "delivered");
const sandboxOf = ({ operations }) => operations.find((operation) => operation.sandbox)?.sandbox;
const settlementPath = (event) => `settlement/${event.settlement}`;
const eventAssetPath = (event) => assetPath(event.asset);

/**
 * An example of a use is an event of `eventType` whose asset has one of the `classes`, if they are
 * given, and whose transaction passes `accepts`, if it is given. `path` returns its page.
 */
const USES = [
  { label: "Tokenized money", eventType: "asset_created", classes: MONEY, path: eventAssetPath },
  {
    label: "Bonds and other securities",
    eventType: "delivered",
    classes: ["security"],
    accepts: isDelivery,
    path: settlementPath,
  },
  {
    label: "Land and mortgages",
    eventType: "title_encumbered",
    classes: ["land"],
    path: eventAssetPath,
  },
  {
    label: "Traceable goods",
    eventType: "title_registered",
    classes: ["goods"],
    path: eventAssetPath,
  },
  {
    label: "Trade documents",
    eventType: "delivered",
    classes: ["goods"],
    accepts: isDelivery,
    path: eventAssetPath,
  },
  {
    label: "Regulatory sandbox",
    eventType: "licence_set",
    accepts: sandboxOf,
    path: (event, transaction) => assetPath(sandboxOf(transaction).asset),
  },
  { label: "Court orders", eventType: "hold_ordered", path: settlementPath },
  { label: "Certificates", eventType: "document_attested", path: () => "verify" },
];

/** The section of examples. It is left out until the network has at least one. */
export function Uses() {
  const refreshKey = useRefreshKey(RELOAD_INTERVAL_MS);
  const assets = useResource("/v1/assets?titles=exclude&limit=100", refreshKey).data?.items ?? [];
  const classById = new Map(assets.map((asset) => [asset.id, asset.asset_class]));
  // USES is constant, so the hook is called equally often in every rendering.
  const examples = USES.flatMap((use) => {
    const path = `/v1/history/event/${use.eventType}?order=asc&limit=${SEARCHED_TRANSACTIONS}`;
    const transactions = useResource(path, refreshKey).data?.items ?? [];
    return findExample(use, transactions, classById) ?? [];
  });
  if (examples.length === 0) return null;

  const renderExample = ({ use, event, transaction }) => html`
    <li key=${use.label}>
      <h3><a class="row-link" href=${use.path(event, transaction)}>${use.label}</a></h3>
      <p><${EventSentence} event=${event} transaction=${transaction} /></p>
    </li>`;
  return html`<${Section} title="What this ledger is used for" note="one example of each use">
    <ul class="uses">${examples.map(renderExample)}</ul>
  <//>`;
}

/** Return the first example of a use as `{ use, event, transaction }`, or null if there is none. */
function findExample(use, transactions, classById) {
  // A title has the class of its register, whose id precedes the colon.
  const hasClass = ({ asset }) => use.classes.includes(classById.get(asset.split(":")[0]));
  const isExample = (event) => event.type === use.eventType && (!use.classes || hasClass(event));
  for (const transaction of transactions.filter(use.accepts ?? Boolean)) {
    const event = transaction.events.find(isExample);
    if (event) return { use, event, transaction };
  }
  return null;
}
