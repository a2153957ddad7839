// Says when a settlement or a hold ended. The ledger's record lacks that time, but its history has it.
import { useResource } from "./api.js";
import { formatDateTime } from "./format.js";

/** Return the time at which one of the transactions ended a settlement, or undefined. */
export function findEndMs(id, transactions) {
  const isEnd = ({ type, settlement }) => type === "settlement_ended" && settlement === id;
  return transactions.find(({ events }) => events.some(isEnd))?.time_ms;
}

/** The words " on 3 Jan 2027, 14:05:09" for an ended settlement, or nothing if that block is pruned. */
export function EndTime({ id }) {
  const { data } = useResource(`/v1/history/settlement/${id}?limit=1`);
  const endMs = findEndMs(id, data?.items ?? []);
  return endMs ? ` on ${formatDateTime(endMs)}` : null;
}
