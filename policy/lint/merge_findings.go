package lint

import (
	"fmt"
	"strings"

	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/policy"
)

// maxMerged keeps one finding small enough for a pull request comment.
const maxMerged = 20

// causeOf identifies the cause of a denial: a server's closed port, or the egress policies that close a namespace or
// host.
func causeOf(f Finding, denied []connectionSide) any {
	s := denied[len(denied)-1]
	if s.direction == policy.Ingress {
		return ingressDenialKey{f.Code, s.reason(Finding{})}
	}
	names := []string{s.decision().Policy.String()}
	for _, p := range s.isolating() {
		names = append(names, p.Key().String())
	}
	return egressDenialKey{f.Code, strings.Join(names, ","), f.Connection.To.Namespace, f.Connection.To.Host}
}

// mergeByCause adds the connection and the fix of each finding to the first finding with the same cause.
func mergeByCause(found []Finding) []Finding {
	merged, indexes := []Finding{}, map[any]int{}
	others := map[int][]string{} // describes the added findings, by index in merged
	for _, f := range found {
		i, seen := indexes[f.cause]
		if !seen || f.cause == nil || len(others[i]) == maxMerged {
			indexes[f.cause], merged = len(merged), append(merged, f)
			continue
		}
		first, text := &merged[i], f.Object.String()
		if c := f.Connection; c != nil {
			first.AlsoDenied = append(first.AlsoDenied, *c)
			text = strings.TrimSuffix(fmt.Sprintf("%s to %s:%d", c.From.shortName(), c.To.shortName(), c.Port), ":0")
		}
		first.Edits, others[i] = append(first.Edits, f.Edits...), append(others[i], text)
		first.addAdvice(f.Advice)
	}
	for i, texts := range others {
		merged[i].Message += "; this also affects " + phrase.ListWithOthers(texts, maxNames)
	}
	return merged
}

func (e Endpoint) shortName() string { return strings.TrimSuffix(e.Host+e.Namespace+"/"+e.Name, "/") }
