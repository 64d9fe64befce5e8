// The words and verdicts that several views show for a connection or a record.

// verdictOf is how a connection is shown: also what is allowed, and would not be.
export const verdictOf = ({ record }) => (record.verdict === "allowed" && record.audit === "denied" ? "audited" : record.verdict);

// shortOf is the name of what the map shows under a key, without its kind.
export function shortOf(key) {
  const [group, name] = key.split("|");
  return group.includes(" ") ? name : `${group}/${name.split("/").pop()}`;
}

// auditInWords is what policies in audit mode would do with a record's connection.
export const auditInWords = ({ audit, auditReason, end }) => `audit: would be ${audit} at ${end}${afterColon(auditReason)}`;

export const afterColon = (text) => (text ? `: ${text}` : "");
