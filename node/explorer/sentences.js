// What happened, in sentences. The words follow the events of the ledger, one line for each.
import { html } from "./vendor/preact-htm.js";
import { Account, Amount, Facts, codeOf, isTitle } from "./components.js";

const thing = (id) => html`<a href="/asset/${id}">${codeOf(id)}</a>`;
const deal = (id, text = "a settlement") => html`<a href="/settlement/${id}">${text}</a>`;
const organisation = (id) => html`<a href="/organisations#${id}">${id}</a>`;

/** For each event: who (an address, or words), did what, to whom. The verb opens the transaction. */
const EVENTS = {
  transferred: (e) => [e.source, isTitle(e.asset) ? "gave" : "paid", account(e.to)],
  minted: (e) => [e.issuer, "issued", e.to === e.issuer ? "" : account(e.to)],
  burned: (e) => [e.issuer, "redeemed", thing(e.asset)],
  account_registered: (e) => [e.admin, "opened an account for", account(e.account)],
  keys_changed: (e) => [e.account, "changed its keys", ""],
  status_changed: (e) => [e.admin, e.status === "active" ? "released" : "suspended", account(e.account)],
  organisation_registered: (e) => [e.regulator, "admitted", organisation(e.organisation)],
  licence_set: (e) => [e.regulator, "set a licence of", organisation(e.organisation)],
  asset_created: (e) => [e.admin, "created", thing(e.asset)],
  holder_authorised: (e) => [e.issuer, e.is_authorised ? "lets hold" : "no longer lets hold", account(e.holder)],
  leg_proposed: (e, item) => [item.sender, "proposed", deal(e.settlement)],
  witnessed: (e) => [e.witness, e.has_agreed ? "agreed to" : "is named in", deal(e.settlement)],
  locked: (e) => [e.giver, "put aside for", deal(e.settlement)],
  delivered: (e) => (e.to === e.giver ? [e.giver, "got back", ""] : [e.giver, "delivered to", account(e.to)]),
  settlement_ended: (e) => [deal(e.settlement, "A settlement"), `was ${e.outcome}`, ""],
  hold_ordered: (e) => [e.agency, "ordered a hold on", account(e.owner)],
  title_registered: (e) => [e.registrar, "registered title", thing(e.asset)],
  title_encumbered: (e) => [e.holder, e.is_charge ? "holds a charge on" : "has a caveat on", thing(e.asset)],
  title_discharged: (e, item) => [item.sender, "freed title", thing(e.asset)], // not always who held it
  anchored: (e) => [e.account, "anchored", e.reference],
  organisation_changed: (e) => ["The validators", "changed", organisation(e.organisation)],
  network_changed: () => ["The validators", "changed the network", ""],
};

/** What an operation does, where there is no event, or none with words. */
const OPERATIONS = {
  transfer: (o) => ["pay", account(o.to)],
  mint: (o) => ["issue to", account(o.to)],
};

const ADDRESS = /^mbi1/;

/** Accounts get their names when the sentence is written: they come with each answer. */
const account = (address) => (parties) => html`<${Account} address=${address} parties=${parties}/>`;

const deliveries = (item) => item.events.filter((one) => one.type === "delivered");

/** The event that stands for all of a transaction. */
export const mainEvent = (item) => deliveries(item)[0] ?? item.events[0];

/** What a transaction did, as one line; further operations or deliveries are counted. */
export function sentence(item, { isHeading = false } = {}) {
  const event = mainEvent(item);
  const operation = item.operations[0];
  let [who, verb, whom] = [item.sender, "sent a transaction", ""];
  if (event && EVENTS[event.type]) [who, verb, whom] = EVENTS[event.type](event, item);
  else if (operation) {
    who = operation.source ?? item.sender;
    [verb, whom] = OPERATIONS[operation.type]?.(operation) ?? [operation.type.replaceAll("_", " "), ""];
    verb = `${{ pending: "wants to", finalized: "did" }[item.status] ?? "could not"} ${verb}`;
  }
  const more = Math.max(deliveries(item).length, item.operations.length) - 1;
  const act = isHeading ? verb : html`<a class="opens" href="/tx/${item.id}">${verb}</a>`;
  const object = typeof whom === "function" ? whom(item.parties) : whom;
  const subject = ADDRESS.test(who) ? account(who)(item.parties) : who;
  return html`${subject} ${act} ${object}
    ${more > 0 && !isHeading ? html` <span class="soft">and ${more} more</span>` : ""}`;
}

/** The fields of an operation for people: accounts by name, amounts in units, lists as lists. */
export const fields = (operation, item) => Object.entries(operation)
  .filter(([name, value]) => name !== "type" && value !== null && value !== "")
  .map(([name, value]) => [name.replace(/_ms$/, "").replaceAll("_", " "), shown(name, value, operation, item)]);

function shown(name, value, { asset }, item) {
  if (ADDRESS.test(value)) return html`<${Account} address=${value} parties=${item.parties}/>`;
  if (name === "amount" && asset) return html`<${Amount} amount=${value} asset=${asset} assets=${item.decimals}/>`;
  if (name.endsWith("_ms")) return new Date(value).toLocaleString("en-GB");
  if (Array.isArray(value)) {
    return value.length ? html`<ol>${value.map((one) => html`<li>${shown("", one, {}, item)}</li>`)}</ol>` : "none";
  }
  if (typeof value === "object") return html`<${Facts} rows=${fields(value, item)}/>`;
  return html`<span class="id">${typeof value === "boolean" ? (value ? "yes" : "no") : value}</span>`;
}
