// What several views show.

import { h } from "./vendor/preact.js";
import htm from "./vendor/htm.js";
import { afterColon, auditInWords, shortOf, verdictOf } from "./model.js";

export const html = htm.bind(h);

const signs = { allowed: "✓", audited: "▲", denied: "✗", passes: "✓", stops: "✗" };

// Sign says a verdict by its form, its colour and in words.
export const Sign = ({ of }) => html`<span class="sign ${of}" role="img" aria-label=${of}>${signs[of] || "?"}</span>`;

// ago is how long ago something was, in one unit.
export function ago(at) {
  const s = Math.max(0, (Date.now() - at) / 1000);
  if (s < 5) return "now";
  for (const [most, unit, size] of [[120, "s", 1], [7200, "min", 60], [172800, "h", 3600]]) if (s < most) return `${Math.floor(s / size)} ${unit} ago`;
  return `${Math.floor(s / 86400)} d ago`;
}

const timeOfDay = (at) => new Date(at).toLocaleTimeString("en-GB");

export const dateTime = (at) => `${new Date(at).getDate()} ${monthFormat.format(at)} ${timeOfDay(at)}`;

// clock formats a time, with its date unless that is today.
export const clock = (at) => (new Date(at).toDateString() === new Date().toDateString() ? timeOfDay(at) : dateTime(at));

const monthFormat = new Intl.DateTimeFormat("en-US", { month: "short" });

// Name shows a name that may wrap after a slash or a dot. Its tooltip has all of it, in case it is truncated.
export const Name = ({ of }) => html`<span title=${of}>${of.split(/(?<=[/.])(?=\D)/).map((part) => html`${part}<wbr />`)}</span>`;

// Connection is a port of an edge in the details of one of its ends.
export function Connection({ c, act }) {
  const r = c.record, verdict = verdictOf(c), audit = c.audit;
  return html`<li><button class="row" title="Why?" onClick=${() => act.why(r.question)}>
    <${Sign} of=${verdict} /><span>${shortOf(c.from)} → ${shortOf(c.to)} <b>${r.port}</b><small>${r.verdict} at ${r.end}${afterColon(r.reason)}, ${ago(Date.parse(r.time))}</small>${audit && html`<small>${auditInWords(audit)}</small>`}</span></button></li>`;
}

// More says how many elements a list omits.
export const More = ({ of, shown }) => of.length > shown && html`<p class="muted">${of.length - shown} more are not shown.</p>`;

// Why shows the way of a connection, as `kith why` prints it.
export function Why({ question, way, error, rehearse }) {
  return html`<h2>${question.from} → ${question.to}</h2>
    ${error && html`<p class="error" role="alert">${error}</p>`}
    ${!way && !error && html`<p class="muted" role="status">Querying the agents on the path …</p>`}
    ${way && html`<p class="verdict ${way.verdict}" role="status"><${Sign} of=${way.verdict} /> The connection ${way.says}.</p>
      <ol class="way">${way.stations.map((s, i) => html`<li key=${i} class=${s.verdict}><${Sign} of=${s.verdict} /><h3>${s.kind}</h3><p>${s.says}</p>
        ${s.below && html`<pre>${s.below.join("\n")}</pre>`}</li>`)}</ol>
      ${way.notes?.map((n) => html`<p class="note">${n}</p>`)}
      ${way.seen && html`<h3>Recorded flows</h3><pre>${way.seen.join("\n")}</pre>`}
      ${way.suggested && html`<h3>Suggested policies</h3><${Copied} text=${way.suggested} />
        ${rehearse && html`<p><button onClick=${() => rehearse(way.suggested)}>Dry-run these policies</button></p>`}`}`}`;
}

// Copied is a text with a button that copies it.
function Copied({ text }) {
  const copy = async (e) => {
    const button = e.target;
    await navigator.clipboard.writeText(text);
    button.textContent = "Copied";
  };
  return html`<div class="copied"><button onClick=${copy}>Copy</button><pre>${text}</pre></div>`;
}
