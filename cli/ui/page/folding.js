// Decides which connections the map folds away. Nearly every workload has them, so their lines would hide the others.

// scrapers matches the names of the usual collectors of metrics.
const scrapers = /prometheus|vmagent|victoria-?metrics|grafana-agent|alloy|otel|opentelemetry|telegraf|datadog|metricbeat/;

/**
 * Reports whether a connection is a DNS query or a scrape of metrics, and has no denial to show.
 * @param {import("./scope.js").Connection} connection
 * @returns {boolean}
 */
export function isFoldable({ name, edge, record, audits }) {
  if (record.verdict !== "allowed" || Object.values(audits).some((r) => r?.audit?.verdict === "denied")) return false;
  const [clientGroup, client] = edge.from.split("|"), [serverGroup, server] = edge.to.split("|");
  const isDNS = /^53\/(UDP|TCP)$/.test(name) || (/^\d*53\//.test(name) && server.includes("dns"));
  // The namespace of a monitoring stack keeps its own lines.
  return isDNS || (scrapers.test(client) && clientGroup !== serverGroup);
}
