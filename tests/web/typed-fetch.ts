// The option `fetch` must accept these functions, although their types differ from each other.
import * as undici from "undici";
import { Client } from "../../clients/js/mbi.js";

const dispatcher = new undici.Agent({ allowH2: false });

new Client("", { fetch });
new Client("", { fetch: undici.fetch });
new Client("", { fetch: (url, init) => undici.fetch(url, { ...init, dispatcher }) });
