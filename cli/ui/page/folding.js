// Decides which connections the map folds away. Nearly every workload has them, so their lines would hide the others.

// scrapers matches the names of the usual collectors of metrics.
const scrapers = /prometheus|vmagent|victoria-?metrics|grafana-agent|alloy|otel|opentelemetry|telegraf|datadog|metricbeat/;

/**
 * Reports whether a connection is a DNS query or a scrape of metrics, and has no denial to show.
 * @param {import("./types.js").Connection} connection
 * @returns {boolean}
 */
export function isFoldable({ from, to, record }) {
  if (record.verdict !== "allowed" || record.audit === "denied") return false;
  const [clientGroup, client] = from.split("|"), [serverGroup, server] = to.split("|");
  const isDNS = /^53\/(UDP|TCP)$/.test(record.port) || (/^\d*53\//.test(record.port) && server.includes("dns"));
  // The namespace of a monitoring stack keeps its own lines.
  return isDNS || (scrapers.test(client) && clientGroup !== serverGroup);
}
