package netwalk

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/linux/nfnetlink"
)

// Netfilter's verdict codes NF_DROP and NF_ACCEPT. The nftables verdict codes (unix.NFT_JUMP and so on) are negative,
// so both kinds fit in one field.
const (
	verdictDrop   = 0
	verdictAccept = 1
)

type verdict struct {
	code       int32
	chain      string         // target of a jump or goto
	dnatTarget netip.AddrPort // the new destination, if the rule translates it
	rule       Rule
}

// runBaseChain evaluates a base chain. Unless the chain accepts the packet, it returns a findingError that describes
// why not.
func (w *walk) runBaseChain(c baseChain) (verdict, error) {
	v, err := w.runChain(c, c.nftObject)
	switch {
	case err != nil:
		return v, err
	case v.code == verdictDrop:
		return v, newFinding(agentapi.CheckFirewall, agentapi.CheckFailed, "%s blocks %s (see `%s`)", v.rule, w.packet.phase, v.rule.ListCommand())
	case v.code == unix.NFT_RETURN && c.policyDrop:
		return v, newFinding(agentapi.CheckFirewall, agentapi.CheckFailed, "%s has policy drop, and no rule accepts %s", c.describeChain(), w.packet.phase)
	}
	return v, nil
}

// runChain evaluates a chain until a rule accepts, drops or returns. The recursion ends because the kernel rejects
// rulesets with loops.
func (w *walk) runChain(base baseChain, chain nftObject) (verdict, error) {
	if w.kernel.evaluatesSamples && isServiceChain(chain) {
		return verdict{code: unix.NFT_RETURN}, nil
	}
	rules, err := w.kernel.rulesByChain.get(chain, w.kernel.readRules)
	if err != nil {
		return verdict{}, err
	}
	for _, r := range rules {
		w.alternatives.rulesEvaluated++
		if w.alternatives.rulesEvaluated > maxRuleEvaluations {
			return verdict{}, fmt.Errorf("the ruleset needs more than %d rule evaluations", maxRuleEvaluations)
		}
		e := ruleEval{walk: w, base: base, verdict: verdict{code: unix.NFT_CONTINUE, rule: r}}
		v, err := e.evalRule()
		switch {
		case err != nil:
			return v, err
		case !v.isFinal():
		case v.code == unix.NFT_GOTO:
			return w.runChain(base, chain.inSameTable(v.chain))
		case v.code == unix.NFT_JUMP:
			if v, err := w.runChain(base, chain.inSameTable(v.chain)); err != nil || v.code != unix.NFT_RETURN {
				return v, err
			}
		default:
			return v, nil
		}
	}
	return verdict{code: unix.NFT_RETURN}, nil
}

// ruleEval is the state of the evaluation of one rule against one packet.
type ruleEval struct {
	*walk
	base      baseChain
	registers registers
	uncertain bool // an earlier condition of the rule could not be evaluated
	verdict   verdict
	err       error
}

func (e *ruleEval) evalRule() (verdict, error) {
	for _, x := range e.verdict.rule.Expressions {
		e.evalExpression(x)
		if e.err != nil || e.verdict.code != unix.NFT_CONTINUE {
			break
		}
	}
	return e.verdict, e.err
}

func (e *ruleEval) evalExpression(x nfnetlink.Expression) {
	if e.kernel.evaluatesSamples && e.assumeReversePath == nil && isReversePathCheck(x) {
		e.registers, e.uncertain = registers{}, true
		return
	}
	switch x.Name {
	case "counter", "log", "last", "dup", "flow_offload":
	case "limit", "quota", "connlimit", "dynset", "objref":
		e.uncertain = true
	case "exthdr", "rt", "socket", "hash", "osf", "xfrm", "tunnel", "inner":
		e.registers = registers{}
	case "meta":
		e.evalMeta(x)
	case "payload":
		e.evalPayload(x)
	case "ct":
		e.evalCT(x)
	case "fib":
		e.evalFIB(x)
	case "numgen":
		e.evalNumgen(x)
	case "immediate":
		e.assignRegister(x.Uint32(unix.NFTA_IMMEDIATE_DREG), x.Nested(unix.NFTA_IMMEDIATE_DATA))
	case "bitwise":
		e.evalBitwise(x)
	case "byteorder":
		e.evalByteOrder(x)
	case "cmp":
		e.evalCmp(x)
	case "range":
		e.evalRange(x)
	case "lookup":
		e.evalLookup(x)
	case "reject":
		if !e.base.reservesPorts() { // Kith rejects there only what has no route, which the route lookup reports
			e.setVerdict(verdictDrop)
		}
	case "notrack":
		e.applyNotrack()
	case "nat":
		e.evalNAT(x)
	case "redir", "tproxy":
		e.reportRedirect()
	case "match":
		e.evalXTMatch(x.Text(unix.NFTA_MATCH_NAME), x.Uint32(unix.NFTA_MATCH_REV), x.Bytes(unix.NFTA_MATCH_INFO))
	case "target":
		e.evalXTTarget(x.Text(unix.NFTA_TARGET_NAME), x.Uint32(unix.NFTA_TARGET_REV), x.Bytes(unix.NFTA_TARGET_INFO))
	default:
		e.reportUnsupported(x.Name)
	}
}

// markNoMatch stops evaluating a rule whose condition is false.
func (e *ruleEval) markNoMatch() { e.verdict.code = unix.NFT_BREAK }

// statementApplies reports whether a statement takes effect. If an earlier condition of the rule could not be
// evaluated, the simulation is run once for each outcome. Branching here instead of at the condition means that rules
// that only log or count cause no extra runs.
func (e *ruleEval) statementApplies() bool {
	if e.uncertain && e.alternatives.choose(2) == 1 {
		e.markNoMatch()
		return false
	}
	e.uncertain = false
	return true
}

func (e *ruleEval) setVerdict(code int32) {
	if e.statementApplies() {
		e.verdict.code = code
	}
}

func (e *ruleEval) reportUnsupported(what string) {
	if e.kernel.evaluatesSamples && !e.statementApplies() {
		return
	}
	e.err = newFinding(agentapi.CheckFirewall, agentapi.CheckUnknown, "%s uses %s, which Kith cannot evaluate", e.verdict.rule, what)
}

func (e *ruleEval) reportRedirect() {
	if e.statementApplies() {
		detail := e.verdict.rule.String() + " redirects the connection to a local proxy"
		e.err = findingError{Kind: agentapi.CheckNAT, Result: agentapi.CheckDiverted, Detail: detail, Proxy: true}
	}
}

func (e *ruleEval) applyNotrack() {
	if e.base.runsBeforeConntrack() && e.statementApplies() {
		e.packet.untracked, e.untrackedBy = true, e.verdict.rule
	}
}

// assignRegister stores a constant or a map's value in a register. A value for the verdict register becomes the rule's
// verdict.
func (e *ruleEval) assignRegister(register uint32, data nfnetlink.Attributes) {
	if register != unix.NFT_REG_VERDICT {
		e.registers.store(register, data.Bytes(unix.NFTA_DATA_VALUE))
		return
	}
	v := parseVerdict(data)
	if v.code > verdictAccept {
		e.reportUnsupported("queue")
		return
	}
	e.verdict.chain = v.chain
	e.setVerdict(v.code)
}

// evalNumgen makes the simulation run once for every value that the numgen expression can yield, as for a load
// balancer's choice of endpoint. A modulus above maxEndpoints is assumed to express a probability, and the value stays
// unknown. It also stays unknown in a search, which has no alternatives.
func (e *ruleEval) evalNumgen(x nfnetlink.Expression) {
	const maxEndpoints = 5000
	var value []byte
	if n := x.Uint32(unix.NFTA_NG_MODULUS); n <= maxEndpoints && e.alternatives != nil {
		value = nativeEndian32(e.alternatives.choose(n) + x.Uint32(unix.NFTA_NG_OFFSET))
	}
	e.registers.store(x.Uint32(unix.NFTA_NG_DREG), value)
}

func (e *ruleEval) evalBitwise(x nfnetlink.Expression) {
	// A shift operation has no mask or xor attribute, so its result is stored as unknown.
	mask, xor := x.DataValue(unix.NFTA_BITWISE_MASK), x.DataValue(unix.NFTA_BITWISE_XOR)
	value := e.registers.load(x.Uint32(unix.NFTA_BITWISE_SREG), min(len(mask), len(xor)))
	for i := range value {
		value[i] = value[i]&mask[i] ^ xor[i]
	}
	e.registers.store(x.Uint32(unix.NFTA_BITWISE_DREG), value)
}

// evalByteOrder converts one 32-bit value to big-endian. nft emits this conversion before an ordered comparison of a
// length or mark.
func (e *ruleEval) evalByteOrder(x nfnetlink.Expression) {
	var converted []byte
	value := e.registers.load(x.Uint32(unix.NFTA_BYTEORDER_SREG), int(x.Uint32(unix.NFTA_BYTEORDER_LEN)))
	if len(value) == wordSize && x.Uint32(unix.NFTA_BYTEORDER_SIZE) == wordSize {
		converted = bigEndian32(cStruct(value).u32(0))
	}
	e.registers.store(x.Uint32(unix.NFTA_BYTEORDER_DREG), converted)
}

func (e *ruleEval) evalCmp(x nfnetlink.Expression) {
	constant := x.DataValue(unix.NFTA_CMP_DATA)
	value := e.registers.load(x.Uint32(unix.NFTA_CMP_SREG), len(constant))
	order := bytes.Compare(value, constant)
	matches := [...]bool{
		unix.NFT_CMP_EQ: order == 0, unix.NFT_CMP_NEQ: order != 0, unix.NFT_CMP_LT: order < 0,
		unix.NFT_CMP_LTE: order <= 0, unix.NFT_CMP_GT: order > 0, unix.NFT_CMP_GTE: order >= 0,
	}
	if op := x.Uint32(unix.NFTA_CMP_OP); value == nil || op >= uint32(len(matches)) {
		e.uncertain = true
	} else if !matches[op] {
		e.markNoMatch()
	}
}

func (e *ruleEval) evalRange(x nfnetlink.Expression) {
	from, to := x.DataValue(unix.NFTA_RANGE_FROM_DATA), x.DataValue(unix.NFTA_RANGE_TO_DATA)
	value := e.registers.load(x.Uint32(unix.NFTA_RANGE_SREG), len(from))
	inside := bytes.Compare(from, value) <= 0 && bytes.Compare(value, to) <= 0
	if value == nil {
		e.uncertain = true
	} else if inside != (x.Uint32(unix.NFTA_RANGE_OP) == unix.NFT_RANGE_EQ) {
		e.markNoMatch()
	}
}

// lookUp returns the key of a lookup expression, which is empty if it cannot be predicted, and the matching element.
func (e *ruleEval) lookUp(x nfnetlink.Expression) (at elementKey, element nfnetlink.Attributes) {
	at.set = e.verdict.rule.chain.inSameTable(x.Text(unix.NFTA_LOOKUP_SET))
	var size uint32
	size, e.err = e.kernel.keySizeBySet.get(at.set, e.kernel.readKeySize)
	at.key = string(e.registers.load(x.Uint32(unix.NFTA_LOOKUP_SREG), int(size)))
	if at.key != "" {
		element, e.err = e.kernel.setElements.get(at, e.kernel.readElement)
	}
	return at, element
}

func (e *ruleEval) evalLookup(x nfnetlink.Expression) {
	at, element := e.lookUp(x)
	isMap, inverted := x.Has(unix.NFTA_LOOKUP_DREG), x.Uint32(unix.NFTA_LOOKUP_FLAGS)&unix.NFT_LOOKUP_F_INV != 0
	switch {
	case e.err != nil:
	case at.key == "" && isMap:
		e.reportUnsupported("a map with an unpredictable key")
	case at.key == "":
		e.uncertain = true
	case (element != nil) == inverted:
		e.markNoMatch()
	case isMap:
		e.assignRegister(x.Uint32(unix.NFTA_LOOKUP_DREG), element.Nested(unix.NFTA_SET_ELEM_DATA))
	}
}

func (e *ruleEval) evalNAT(x nfnetlink.Expression) {
	if family := x.Uint32(unix.NFTA_NAT_FAMILY); family != uint32(e.kernel.family) && family != unix.NFPROTO_INET {
		return
	}
	address, port := e.packet.destination.Addr().AsSlice(), bigEndian16(e.packet.destination.Port())
	if x.Has(unix.NFTA_NAT_REG_ADDR_MIN) {
		address = e.registers.load(x.Uint32(unix.NFTA_NAT_REG_ADDR_MIN), len(address))
	}
	if x.Has(unix.NFTA_NAT_REG_PROTO_MIN) {
		port = e.registers.load(x.Uint32(unix.NFTA_NAT_REG_PROTO_MIN), len(port))
	}
	e.applyDNAT(address, port)
}

func (e *ruleEval) applyDNAT(address, port []byte) {
	to, known := netip.AddrFromSlice(address)
	if !known || port == nil {
		e.reportUnsupported("DNAT to an unpredictable address")
		return
	}
	e.verdict.dnatTarget = netip.AddrPortFrom(to, binary.BigEndian.Uint16(port))
	e.setVerdict(verdictAccept)
}
