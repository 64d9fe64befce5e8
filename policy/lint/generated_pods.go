package lint

import (
	"fmt"
	"maps"
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// checkChartValues finds the Services that a chart's values name, and that admit no pod of the chart's namespace.
// Egress is not checked, because the chart may have its own policies.
func (l *linter) checkChartValues() {
	for _, namespace := range slices.Sorted(maps.Keys(l.ChartValues)) {
		client := l.syntheticPod(namespace, nil)
		client.policies = nil
		for _, a := range l.ChartValues[namespace] {
			if denied, _ := l.evaluateAddress(client, a); denied != nil && denied[0].subject.Namespace != namespace {
				shown := l.redacted(client, a)
				message := fmt.Sprintf("names %s in its values", shown)
				l.addDenial(Finding{Code: AddressDenied, Location: a.Location, Message: message, key: a.String(), hidesPort: shown.Port != a.Port}, denied)
			}
		}
	}
}

// checkDatabase checks that the instances of a CloudNativePG Cluster may reach the API server and each other.
func (l *linter) checkDatabase(db CNPGCluster) {
	const postgresPort = 5432
	instance := l.syntheticPod(db.Object.Namespace, db.Labels)
	instance.cannotMatch = func(scope policy.Policy) bool {
		name := appName(withRequired(nil, scope.Subject))
		return name != "" && appName(db.Labels) == "" && !postgresWords.occursIn(name) && name != db.Object.Name
	}
	server, ports := l.apiServer()
	l.declare(declaration{by: db.Object, host: apiServerName}, declaredConnection{instance, []pod{server}, ports})
	if denied := l.deniedSides(instance, []pod{server}, ports); denied != nil {
		l.addDenial(Finding{Code: APIServerDenied, Location: db.Location, Message: "has instances that call the API server"}, denied)
	}
	if denied := l.deniedSides(instance, []pod{instance}, []policy.Port{onePort(identity.TCP, postgresPort)}); denied != nil && db.Replicated {
		l.addDenial(Finding{Code: AddressDenied, Location: db.Location, Message: "has replicas that connect to their primary"}, denied)
	}
}

// unknownService represents a Service that the input lacks. If a policy selects missing pods by the Service's name,
// those pods are its backends. Otherwise the backends are any pod of the namespace, and the alternatives.
func (l *linter) unknownService(client pod, name Object, a Address, alternatives ...pod) service {
	s := Service{Ports: l.possibleTargets(client, name.Namespace, a)}
	for _, p := range l.policies[name.Namespace] {
		wanted, exact := exactLabels(p.Subject)
		hasSameName := appName(wanted) == name.Name || wanted[CNPGClusterLabel]+"-rw" == name.Name
		if exact && len(wanted) == 1 && hasSameName && !l.selectsPod(p) {
			return service{s, []pod{l.syntheticPod(name.Namespace, wanted)}}
		}
	}
	return service{s, append([]pod{l.syntheticPod(name.Namespace, nil)}, alternatives...)}
}
