// Requests to the node's HTTP API, and Preact hooks that load data for a page.
import { useLayoutEffect, useRef, useState } from "./vendor/preact-htm.js";

/** Error codes that mean that the node did not process the request, so it is safe to retry. */
const RATE_LIMIT_CODES = ["rate_limited", "too_many_connections"];
const RATE_LIMIT_RETRIES = 3;
const RETRY_AFTER_S_MAX = 10;

/** An error response. It has the fields of the JSON error body: `code`, `status` and `detail`. */
export class ApiError extends Error {
  constructor(problem) {
    super(problem.detail);
    Object.assign(this, problem);
  }
}

/**
 * Send a request to the node and return the decoded JSON response. If the node rate-limits this
 * browser, the request is retried after the `Retry-After` delay, up to three times.
 * @param {string} path
 * @param {RequestInit} [options]
 * @throws {ApiError} If the node is unreachable or responds with an error.
 */
export async function request(path, options) {
  for (let retries = 0; ; retries += 1) {
    const response = await fetch(path, options).catch(() => {
      throw new ApiError({ code: "unreachable", status: 0, detail: "The node is not responding." });
    });
    const body = await response.json();
    if (response.ok) return body;
    if (!RATE_LIMIT_CODES.includes(body.code) || retries === RATE_LIMIT_RETRIES) {
      throw new ApiError(body);
    }
    const seconds = Math.min(Number(response.headers.get("Retry-After") ?? 1), RETRY_AFTER_S_MAX);
    await new Promise((resolve) => setTimeout(resolve, 1000 * seconds));
  }
}

/**
 * Load a resource, and reload it whenever `refreshKey` changes.
 * @param {string|null} path The path to load, or null to load nothing.
 * @param {*} [refreshKey]
 * @returns {{data?: *, error?: ApiError}} An empty object until the first response arrives. If a
 *   reload fails, `data` keeps its previous value.
 */
export function useResource(path, refreshKey) {
  const [result, setResult] = useState({});
  // A layout effect starts the request immediately; a normal effect would wait for the next frame.
  useLayoutEffect(() => {
    let isCurrent = true;
    function update(changes) {
      if (!isCurrent) return;
      setResult((previous) => {
        const retained = previous.path === path ? previous : {};
        return { ...retained, path, ...changes };
      });
    }
    if (path) {
      request(path).then(
        (data) => update({ data, error: null }),
        (error) => update({ error }),
      );
    }
    return () => {
      isCurrent = false;
    };
  }, [path, refreshKey]);
  return result.path === path ? result : {};
}

/**
 * Load a paginated list.
 *
 * The first page is reloaded whenever `refreshKey` changes. That stops once the user has loaded a
 * second page, because new items would shift the first page and leave a gap before the second.
 * @param {string} path A path that already has a query string.
 * @param {*} [refreshKey]
 * @returns {{items?: object[], loadMore: Function|null}} `items` is undefined until the first page
 *   arrives. `loadMore` appends the next page, and is null at the end of the list.
 */
export function usePagedList(path, refreshKey) {
  // `loaded` holds the pages after the first, and the path that they belong to.
  const [loaded, setLoaded] = useState({});
  if (loaded.path && loaded.path !== path) setLoaded({});
  const extraPages = loaded.path === path ? loaded.extraPages : [];

  const firstPageKey = useRef(refreshKey);
  if (extraPages.length === 0) firstPageKey.current = refreshKey;
  const firstPage = useResource(path, firstPageKey.current).data;
  if (!firstPage) return { items: undefined, loadMore: null };

  const pages = [firstPage, ...extraPages];
  const cursor = pages.at(-1).next_cursor;
  async function loadMore() {
    const page = await request(`${path}&cursor=${cursor}`);
    setLoaded({ path, extraPages: [...extraPages, page] });
  }
  return { items: pages.flatMap((page) => page.items), loadMore: cursor ? loadMore : null };
}
