// The public log of orders: the holds, freezes and account recoveries of enforcement agencies.
import { html } from "../vendor/preact-htm.js";
import { usePagedList } from "../api.js";
import {
  Account,
  Amount,
  Basis,
  Expiry,
  ListEnd,
  LoadingOrError,
  Organisations,
  STILL_LOCKED,
  Section,
  Table,
} from "../components.js";
import { formatDate } from "../format.js";
import { useRefreshKey } from "../live.js";

const COLUMNS = ["Date", "Ordered by", "Account", "Order", "Legal basis", "Expiry"];
/** Maps each event type in the log to the type of the operation that emits it. */
const OPERATION_TYPES = {
  hold_ordered: "order_hold",
  freeze_ordered: "freeze_account",
  account_recovered: "recover_account",
};

/**
 * Return the orders in a transaction. Each one combines the fields of its operation and its event,
 * and has the event's `type`. A hold also has the amount that it `locked`, which is less than the
 * ordered `amount` if the owner did not have enough.
 */
function ordersIn(transaction) {
  const operationTypes = Object.values(OPERATION_TYPES);
  const operations = transaction.operations.filter(({ type }) => operationTypes.includes(type));
  const orderEvents = transaction.events.filter(({ type }) => type in OPERATION_TYPES);
  const lockEvents = transaction.events.filter(({ type }) => type === "locked");
  // Each order operation emits one order event, so the two lists have matching indexes.
  return orderEvents.map((orderEvent, index) => {
    const lockEvent = lockEvents.find((event) => event.settlement === orderEvent.settlement);
    return { ...operations[index], ...orderEvent, locked: lockEvent?.amount };
  });
}

export default function OrdersPage() {
  const list = usePagedList("/v1/orders?limit=20", useRefreshKey());
  if (!list.items) return html`<${LoadingOrError} error=${list.error} />`;
  const rows = list.items.flatMap((transaction) =>
    ordersIn(transaction).map((order, index) => orderRow(order, index, transaction)),
  );
  return html`
    <h1>Court orders</h1>
    <p class="lead">
      An enforcement agency can hold assets or freeze an account for up to three days. A longer
      order needs the signature of a second agency. Replacing the keys of an account needs two
      agencies and the account's sponsor.
    </p>
    <p class="lead">
      Every order is public, but two kinds are not listed here. The removal of a charge or caveat is
      in the history of its title, and the cancellation of a frozen account's settlement is in the
      history of that settlement.
    </p>
    <${Section} title="Holds, freezes and replaced keys" note="newest first">
      <${Table} columns=${COLUMNS} rows=${rows} emptyText="No orders were found." />
      <${ListEnd} list=${list} label="Show earlier" isHistory />
    <//>`;
}

function orderRow(order, index, transaction) {
  const { parties, organisations } = transaction;
  const { href, summary, expiry } = describeOrder(order, transaction);
  return {
    key: `${transaction.id} ${index}`,
    cells: [
      html`<a class="row-link" href=${href}><time>${formatDate(transaction.time_ms)}</time></a>`,
      html`<span><${Organisations} ids=${order.agencies} names=${organisations} showsIds /></span>`,
      html`<${Account} address=${order.owner ?? order.account} parties=${parties} />`,
      summary,
      html`<span><${Basis} text=${order.basis} /></span>`,
      expiry,
    ],
  };
}

/**
 * Return the link to an order's page (`href`), a `summary` of its effect, and its `expiry`. The
 * second argument is the order's transaction. A hold is stored as a settlement, and `orders` gives
 * its current state by settlement id. `frozenUntilMs` gives each account's current freeze expiry.
 */
function describeOrder(order, transaction) {
  const { id, decimals, orders, frozen_until_ms: frozenUntilMs, title_shares: shares } = transaction;
  if (order.type === "hold_ordered") {
    const { amount, locked, asset, settlement } = order;
    const inAsset = (value) =>
      html`<${Amount} amount=${value} asset=${asset} decimals=${decimals} titleShares=${shares} />`;
    const shortfall = locked !== amount && html`, which locked ${inAsset(locked)}`;
    const deadline = html`<span class="wrapping"><${Expiry} ms=${order.until_ms} past=${STILL_LOCKED} /></span>`;
    return {
      href: `settlement/${settlement}`,
      summary: html`<span>Hold of ${inAsset(amount)}${shortfall}</span>`,
      expiry: describeOutcome(orders[settlement]) ?? deadline,
    };
  }
  const href = `tx/${id}`;
  if (order.type === "account_recovered") return { href, summary: "Keys replaced", expiry: "" };
  if (order.until_ms === 0) return { href, summary: "Freeze lifted", expiry: "" };
  // A later order has lifted or replaced this freeze if the account now has another expiry time.
  const isLatest = frozenUntilMs[order.account] === order.until_ms;
  const expiry = html`<${Expiry} ms=${order.until_ms} />`;
  return { href, summary: "Account frozen", expiry: isLatest ? expiry : "ended or replaced" };
}

/** Return the text that is shown instead of the expiry date of a hold, or null while it is open. */
function describeOutcome({ outcome, ended_by: endedBy }) {
  if (outcome === "delivered") return "paid out";
  if (outcome !== "cancelled") return null;
  return endedBy?.length > 0 ? "lifted" : "ended";
}
