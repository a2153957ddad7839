// The public log of court orders: who ordered what, on which basis, until when.
import { html } from "../vendor/preact-htm.js";
import { useList, useLive, useSecond } from "../live.js";
import { Account, Amount, More, Part, Table, Until } from "../components.js";

const ENDS = { delivered: "paid out", cancelled: "lifted" };

/** The orders in a transaction, with the basis that each gives and what it did put aside: maybe less than it asked for. */
export function ordersOf(item) {
  const operations = item.operations.filter((one) => one.type === "order_hold");
  return item.events.filter((one) => one.type === "hold_ordered").map((event, at) => {
    const aside = item.events.find((one) => one.type === "locked" && one.settlement === event.settlement);
    return { ...operations[at], ...event, amount: aside?.amount ?? "0" };
  });
}

export function orders() {
  const second = useSecond(useLive().blocks[0]?.height);
  const { items, more } = useList("/v1/orders?limit=20", second);
  if (!items) return null;
  const rows = items.flatMap((item) => ordersOf(item).map((order) => ({ cells: [
    html`<a class="opens" href="/settlement/${order.settlement}">${item.parties[order.agency].organisation_name}</a>`,
    html`<${Account} address=${order.owner} parties=${item.parties}/>`,
    html`<${Amount} ...${order} assets=${item.decimals}/>`,
    order.basis,
    ENDS[item.orders[order.settlement].outcome] ?? html`<${Until} ms=${order.until_ms}/>`,
  ] })));
  return html`<h1>Court orders</h1>
    <p class="lead">An agency may hold property for three days, and longer only together with a second one.${" "}
      Everybody can see each order here.</p>
    <${Part} title="Newest first"><${Table} head=${["Ordered by", "Owner", "Held", "Legal basis", "Until"]} rows=${rows}/>
      <${More} onClick=${more}>Earlier<//><//>`;
}
