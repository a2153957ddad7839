// The public log of court orders: the holds that enforcement agencies have placed on assets.
import { html } from "../vendor/preact-htm.js";
import { usePagedList } from "../api.js";
import { Account, Amount, Expiry, LoadMore, Section, Table } from "../components.js";
import { useRefreshKey } from "../live.js";

const COLUMNS = ["Ordered by", "Owner", "Amount held", "Legal basis", "Expires"];
/** The text that replaces the expiry date when an order has ended, by the order's outcome. */
const OUTCOME_LABELS = { delivered: "paid out", cancelled: "lifted" };

/**
 * Return the orders that a transaction placed. Each one combines the fields of its operation and
 * its event. `amount` is the amount that was locked, which is less than the ordered amount if the
 * owner did not have enough.
 */
export function ordersIn(transaction) {
  const operations = transaction.operations.filter((operation) => operation.type === "order_hold");
  const orderEvents = transaction.events.filter((event) => event.type === "hold_ordered");
  const lockEvents = transaction.events.filter((event) => event.type === "locked");
  return orderEvents.map((orderEvent, index) => {
    const lockEvent = lockEvents.find((event) => event.settlement === orderEvent.settlement);
    return { ...operations[index], ...orderEvent, amount: lockEvent?.amount ?? "0" };
  });
}

export default function OrdersPage() {
  const { items, loadMore } = usePagedList("/v1/orders?limit=20", useRefreshKey());
  if (!items) return null;
  const rows = items.flatMap((transaction) =>
    ordersIn(transaction).map((order) => orderRow(order, transaction)),
  );
  return html`
    <h1>Court orders</h1>
    <p class="lead">
      An enforcement agency can place a hold on assets for up to three days. A longer hold needs the
      signature of a second agency. Every order is public and is listed here.
    </p>
    <${Section} title="All orders" note="newest first">
      <${Table} columns=${COLUMNS} rows=${rows} />
      <${LoadMore} onClick=${loadMore} label="Show earlier" />
    <//>`;
}

function orderRow(order, { parties, decimals, orders }) {
  const agency = parties[order.agency].organisation_name;
  const { outcome } = orders[order.settlement];
  return {
    cells: [
      html`<a class="row-link" href="/settlement/${order.settlement}">${agency}</a>`,
      html`<${Account} address=${order.owner} parties=${parties} />`,
      html`<${Amount} amount=${order.amount} asset=${order.asset} decimals=${decimals} />`,
      order.basis,
      OUTCOME_LABELS[outcome] ?? html`<${Expiry} ms=${order.until_ms} />`,
    ],
  };
}
