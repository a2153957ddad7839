// For those who write programs: every route, with what it takes and a line to paste.
import { html, useState } from "../vendor/preact-htm.js";
import { ask, useAnswer, useLive } from "../live.js";
import { Account, Command, Facts, Id, Part } from "../components.js";

const plain = (text = "") => text.replaceAll("`", "");

export function developers() {
  const { status } = useLive();
  const { data } = useAnswer("/openapi.json");
  const accounts = useAnswer(status?.dev ? "/dev/accounts" : null).data;
  if (!data) return null;
  const routes = Object.entries(data.paths)
    .flatMap(([path, methods]) => Object.entries(methods).map(([method, route]) => ({ path, method, ...route })))
    .sort((a, b) => a.path.localeCompare(b.path));
  return html`<h1>For programs</h1>
    <p class="lead">${plain(data.info.description).split(". ").slice(0, 2).join(". ")}.${" "}
      Generators read <a href="/openapi.json">/openapi.json</a>.</p>
    ${accounts && html`<${Part} title="Development accounts" note="on this network only: their keys are no secret">
      <${Facts} rows=${accounts.items.map((one) => [html`<a href="/account/${one.address}">${one.name}</a>`,
        html`<${Id} value=${one.address} what="address" whole=${true}/>`])}/>
      <${Faucet}/><//>`}
    <${Part} title="Routes"><ol class="operations">${routes.map((route) => html`
      <li key=${route.method + route.path}><${Route} ...${route} document=${data}/></li>`)}</ol><//>`;
}

/** One field and one button; `onAsk` gets what was typed. */
function Question({ label, first, button, onAsk }) {
  const submit = (event) => {
    event.preventDefault();
    onAsk(event.target.elements.text.value.trim());
  };
  return html`<form class="filters" onSubmit=${submit}>
    <input class="field" name="text" aria-label=${label} placeholder=${label} defaultValue=${first} required/>
    <button class="button">${button}</button></form>`;
}

function Faucet() {
  const [said, setSaid] = useState("The faucet gives money for trying out, and opens the account of a new key.");
  const give = async (who) => {
    const body = JSON.stringify({ [who.startsWith("mbi1") ? "address" : "public_key"]: who, amount: "10000" });
    const told = ({ address, outcome }) =>
      html`The gift to <${Account} address=${address}/> is <a href="/tx/${outcome.id}">${outcome.status}</a>.`;
    const headers = { "Content-Type": "application/json" };
    setSaid(await ask("/dev/faucet", { method: "POST", headers, body }).then(told, (error) => error.message));
  };
  return html`<${Question} label="Public key or address" button="Ask the faucet" onAsk=${give}/>
    <p class="small soft" role="status">${said}</p>`;
}

function Route({ path, method, summary, parameters, requestBody, responses, document }) {
  const [answer, setAnswer] = useState(null);
  const isPost = method === "post";
  const isRead = !isPost && responses["200"].content?.["application/json"];
  const tryIt = async (typed) => setAnswer(JSON.stringify(await ask(typed).catch((error) => error.message), null, 2));
  const shape = (content) => html`<${Shape} schema=${Object.values(content ?? {})[0]?.schema} document=${document}/>`;
  return html`<details><summary><span class="id">${method.toUpperCase()} ${path}</span> <span class="soft">
      ${plain(summary).split("\n")[0]}</span></summary>
    <${Facts} rows=${parameters.map((one) => [one.name, one.description ?? one.schema.type ?? ""])}/>
    <${Command}>curl ${isPost ? "-H 'Content-Type: application/json' -d @body.json " : ""}
      '${location.origin}${path}'<//>
    ${requestBody && shape(requestBody.content)}
    ${shape(responses["200"].content)}
    ${isRead && html`<${Question} label="Path" first=${path} button="Try it" onAsk=${tryIt}/>`}
    ${answer && html`<pre class="id">${answer.slice(0, 20000)}</pre>`}</details>`;
}

/** The fields of a record with their sentences; records in it open in turn. */
function Shape({ schema, document }) {
  const name = schema?.$ref?.split("/").at(-1);
  const found = name ? document.components.schemas[name] : schema;
  if (!found?.properties) return null;
  const rows = Object.entries(found.properties).map(([field, value]) => {
    const inner = [value, value.items, ...(value.anyOf ?? [])].find((one) => one?.$ref);
    return [field, html`${plain(value.description)} ${inner ? html`<${Shape} schema=${inner} document=${document}/>`
      : html`<span class="soft">${value.type}</span>`}`];
  });
  return html`<details><summary class="small">${name ?? "Body"}</summary><${Facts} rows=${rows}/></details>`;
}
