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
import { FreezeEnd, isLiftForReplacement, useFreezeEnds } from "../freezes.js";
import { useRefreshKey } from "../live.js";
import { holdOutcome } from "../order-outcomes.js";
import { EndTime } from "../settlement-end.js";

const COLUMNS = ["Date", "Ordered by", "Account", "Order", "Legal basis", "Status"];
/** Maps each event type in the log to the type of the operation that emits it. */
const OPERATION_TYPES = {
  hold_ordered: "order_hold",
  freeze_ordered: "freeze_account",
  account_recovered: "recover_account",
};

/**
 * Return the orders in a transaction, with the last one first. Each one combines the fields of its
 * operation and its `event`, and has the event's `type`. A hold also has the amount that it `locked`,
 * which is less than the ordered `amount` if the owner did not have enough.
 */
function ordersIn(transaction) {
  const operationTypes = Object.values(OPERATION_TYPES);
  const operations = transaction.operations.filter(({ type }) => operationTypes.includes(type));
  const orderEvents = transaction.events.filter(({ type }) => type in OPERATION_TYPES);
  const lockEvents = transaction.events.filter(({ type }) => type === "locked");
  // Each order operation emits one order event, so the two lists have matching indexes.
  const orders = orderEvents.map((orderEvent, index) => {
    const lockEvent = lockEvents.find((event) => event.settlement === orderEvent.settlement);
    return { ...operations[index], ...orderEvent, event: orderEvent, locked: lockEvent?.amount };
  });
  return orders.reverse();
}

export default function OrdersPage() {
  const list = usePagedList("/v1/orders?limit=20", useRefreshKey());
  const { isLoading, endOf } = useFreezeEnds(list.items ?? []);
  // Later pages must not blank the list while their freezes are loading.
  if (!list.items || (isLoading && list.firstPage === list.lastPage))
    return html`<${LoadingOrError} error=${list.error} />`;
  const rows = list.items.flatMap((transaction) =>
    ordersIn(transaction).map((order, index) => orderRow(order, index, transaction, endOf)),
  );
  return html`
    <h1>Court orders</h1>
    <p class="lead">
      An enforcement agency can hold assets or freeze an account for up to three days. A longer
      order needs the signature of a second agency. Replacing the keys of an account needs two
      agencies and the account's sponsor. Extending a freeze takes one order. Shortening it takes
      two in one transaction: the first lifts the freeze, and the second sets the new term.
    </p>
    <p class="lead">
      Every order is public, but two kinds are not listed here. The removal of a charge or caveat is
      in the history of its title, and the cancellation of a frozen account's settlement is in the
      history of that settlement.
    </p>
    <${Section} title="Holds, freezes and replaced keys" note="newest first">
      <${Table} columns=${COLUMNS} rows=${rows} numberColumns=${0} emptyText="No orders were found." />
      <${ListEnd} list=${list} label="Show earlier" isHistory />
    <//>`;
}

function orderRow(order, index, transaction, endOf) {
  const { parties, organisations } = transaction;
  const { href, summary, status } = describeOrder(order, transaction, endOf);
  return {
    key: `${transaction.id} ${index}`,
    cells: [
      html`<a class="row-link" href=${href}><time>${formatDate(transaction.time_ms)}</time></a>`,
      html`<span><${Organisations} ids=${order.agencies} names=${organisations} showsIds /></span>`,
      html`<${Account} address=${order.owner ?? order.account} parties=${parties} />`,
      summary,
      html`<span><${Basis} text=${order.basis} /></span>`,
      status,
    ],
  };
}

/**
 * Return the link to an order's page (`href`), a `summary` of its effect, and its `status`. The
 * second argument is the order's transaction. A hold is stored as a settlement, and `orders` gives
 * its current state by settlement id. `endOf` is from `useFreezeEnds`.
 */
function describeOrder(order, transaction, endOf) {
  const { id, decimals, orders, title_shares: shares } = transaction;
  if (order.type === "hold_ordered") {
    const { amount, locked, asset, settlement } = order;
    const inAsset = (value) =>
      html`<${Amount} amount=${value} asset=${asset} decimals=${decimals} titleShares=${shares} />`;
    const shortfall = locked !== amount && html`, which locked ${inAsset(locked)}`;
    const deadline = html`<span>held until <${Expiry} ms=${order.until_ms} past=${STILL_LOCKED} /></span>`;
    const outcome = holdOutcome(orders[settlement]);
    return {
      href: `settlement/${settlement}`,
      summary: html`<span>Hold of ${inAsset(amount)}${shortfall}</span>`,
      status: outcome ? html`<span>${outcome}<${EndTime} id=${settlement} /></span>` : deadline,
    };
  }
  const href = `tx/${id}`;
  if (order.type === "account_recovered") return { href, summary: "Keys replaced", status: "" };
  if (isLiftForReplacement(order.event, transaction))
    return { href, summary: "Freeze lifted to change its term", status: "frozen again at once, in the same transaction" };
  if (order.until_ms === 0) return { href, summary: "Freeze lifted", status: "" };
  const status = html`<span><${FreezeEnd} end=${endOf(order.event, transaction)} /></span>`;
  return { href, summary: "Account frozen", status };
}
