// The API reference for developers. It is generated from the node's OpenAPI document.
import { html, useState } from "../vendor/preact-htm.js";
import { NODE_URL, request, useResource } from "../api.js";
import { Account, Command, Facts, Id, Section } from "../components.js";
import { useLive } from "../live.js";

/** The amount that the faucet form requests, in minor units. */
const FAUCET_AMOUNT = "10000";
/** A response to "Try it" is cut off after this many characters. */
const RESPONSE_CHARACTERS_MAX = 20_000;

/** Remove the Markdown backticks from an OpenAPI description. */
const plainText = (markdown = "") => markdown.replaceAll("`", "");

export default function DevelopersPage() {
  const { status } = useLive();
  const openapi = useResource("/openapi.json").data;
  const accounts = useResource(status?.dev ? "/dev/accounts" : null).data;
  if (!openapi) return null;

  const renderRoute = (route) => html`
    <li key=${route.method + route.path}>
      <${Route} route=${route} schemas=${openapi.components.schemas} />
    </li>`;
  return html`
    <h1>HTTP API</h1>
    <p class="lead">
      Amounts are strings of minor units, and times are milliseconds since the Unix epoch. To
      generate a client, use <a href="openapi.json">/openapi.json</a>.
    </p>
    ${accounts && html`<${DevelopmentAccounts} accounts=${accounts.items} />`}
    <${Section} title="Routes">
      <ol class="operations">${listRoutes(openapi).map(renderRoute)}</ol>
    <//>`;
}

/** Return the OpenAPI operations, each with its `path` and `method`, sorted by path. */
function listRoutes(openapi) {
  const routes = [];
  for (const [path, methods] of Object.entries(openapi.paths)) {
    for (const [method, operation] of Object.entries(methods))
      routes.push({ path, method, ...operation });
  }
  return routes.sort((a, b) => a.path.localeCompare(b.path));
}

function DevelopmentAccounts({ accounts }) {
  const rows = accounts.map(({ name, address }) => [
    html`<a href="account/${address}">${name}</a>`,
    html`<${Id} value=${address} label="address" showAll />`,
  ]);
  return html`<${Section} title="Development accounts" note="their keys are not secret">
    <${Facts} rows=${rows} />
    <${Faucet} />
  <//>`;
}

/** A form with one text field and one button. `onSubmit` receives the entered text. */
function TextForm({ label, initialValue, buttonLabel, onSubmit }) {
  function submit(event) {
    event.preventDefault();
    onSubmit(event.target.elements.text.value.trim());
  }
  return html`<form class="filters" onSubmit=${submit}>
    <input
      class="field"
      name="text"
      aria-label=${label}
      placeholder=${label}
      defaultValue=${initialValue}
      required
    />
    <button class="button">${buttonLabel}</button>
  </form>`;
}

function Faucet() {
  const [message, setMessage] = useState(
    "The faucet sends test money. For a new public key, it also registers the account.",
  );

  async function requestFunds(recipient) {
    const field = recipient.startsWith("mbi1") ? "address" : "public_key";
    try {
      const { address, outcome } = await request("/dev/faucet", {
        method: "POST",
        headers: { "Content-Type": "application/json" },
        body: JSON.stringify({ [field]: recipient, amount: FAUCET_AMOUNT }),
      });
      const statusLink = html`<a href="tx/${outcome.id}">${outcome.status}</a>`;
      setMessage(html`Payment to <${Account} address=${address} />: ${statusLink}.`);
    } catch (error) {
      setMessage(error.message);
    }
  }

  return html`
    <${TextForm}
      label="Public key or address"
      buttonLabel="Get test money"
      onSubmit=${requestFunds}
    />
    <p class="small muted" role="status">${message}</p>`;
}

/** One route: its description, parameters and schemas, a curl command, and a form to try it. */
function Route({ route, schemas }) {
  const [responseText, setResponseText] = useState(null);
  const { path, requestBody } = route;
  const responseContent = route.responses["200"].content;
  const isPost = route.method === "post";
  const canTry = !isPost && responseContent?.["application/json"];
  const curlOptions = isPost ? "-H 'Content-Type: application/json' -d @body.json " : "";
  const parameterRows = route.parameters.map((parameter) => [
    parameter.name,
    plainText(parameter.description ?? parameter.schema.type),
  ]);

  async function tryPath(enteredPath) {
    const result = await request(enteredPath).catch((error) => error.message);
    setResponseText(JSON.stringify(result, null, 2).slice(0, RESPONSE_CHARACTERS_MAX));
  }
  function renderContent(content = {}) {
    const [firstContent] = Object.values(content);
    return html`<${Schema} schema=${firstContent?.schema} schemas=${schemas} />`;
  }
  const tryForm = html`<${TextForm}
    label="Path"
    initialValue=${path}
    buttonLabel="Try it"
    onSubmit=${tryPath}
  />`;

  return html`<details>
    <summary>
      <span class="id">${route.method.toUpperCase()} ${path}</span>${" "}
      <span class="muted">${plainText(route.summary)}</span>
    </summary>
    ${route.description && html`<p>${plainText(route.description)}</p>`}
    <${Facts} rows=${parameterRows} />
    <${Command} text="curl ${curlOptions}'${NODE_URL}${path}'" />
    ${requestBody && renderContent(requestBody.content)}
    ${renderContent(responseContent)}
    ${canTry && tryForm}
    ${responseText && html`<pre class="id">${responseText}</pre>`}
  </details>`;
}

/**
 * The fields of an object schema with their descriptions. Nested objects are expandable too.
 */
function Schema({ schema, schemas }) {
  const name = schema?.$ref?.split("/").at(-1);
  const properties = (name ? schemas[name] : schema)?.properties;
  if (!properties) return null;

  const rows = Object.entries(properties).map(([field, property]) => {
    // A field can refer to another schema directly, as its array items, or as one of several types.
    const candidates = [property, property.items, ...(property.anyOf ?? [])];
    const reference = candidates.find((candidate) => candidate?.$ref);
    const type = reference
      ? html`<${Schema} schema=${reference} schemas=${schemas} />`
      : html`<span class="muted">${[property.type].flat().join(" or ")}</span>`;
    return [field, html`${plainText(property.description)} ${type}`];
  });
  return html`<details>
    <summary class="small">${name ?? "Body"}</summary>
    <${Facts} rows=${rows} />
  </details>`;
}
