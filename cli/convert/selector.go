package convert

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/selection"
)

// dnfSelector is a selector in disjunctive normal form: it matches if all terms of any one alternative match.
type dnfSelector [][]labelTerm

// Limits on the size of a Calico selector.
const (
	maxSelectorBytes = 4096
	maxAlternatives  = 64
)

var errTooComplex = fmt.Errorf("the selector has more than %d bytes or %d alternatives", maxSelectorBytes, maxAlternatives)

var (
	selectorToken = regexp.MustCompile(`"[^"]*"|'[^']*'|[\w./-]+|==|!=|&&|\|\||\S`)
	labelToken    = regexp.MustCompile(`^[\w./-]+$`)
)

// parseSelector parses a Calico selector. Substring operators have no equivalent and are errors.
func parseSelector(text string) (dnfSelector, error) {
	if len(text) > maxSelectorBytes {
		return nil, errTooComplex
	}
	p := selectorParser{tokens: selectorToken.FindAllString(text, -1)}
	if len(p.tokens) == 0 {
		return dnfSelector{nil}, nil
	}
	out := p.parseDisjunction()
	if len(p.tokens) > 0 {
		p.fail()
	}
	if p.err != nil {
		return nil, p.err
	}
	return out, nil
}

// selectorParser is a recursive-descent parser for Calico selectors. It pushes negations down to the terms as it reads,
// by De Morgan's laws.
type selectorParser struct {
	tokens  []string
	negated bool
	err     error
}

func (p *selectorParser) fail() {
	if p.err == nil {
		p.err = fmt.Errorf("unsupported or incomplete selector at %.30q", strings.Join(p.tokens, " "))
	}
	p.tokens = nil
}

func (p *selectorParser) consumeIfNext(tokens ...string) bool {
	if len(p.tokens) < len(tokens) || !slices.Equal(p.tokens[:len(tokens)], tokens) {
		return false
	}
	p.tokens = p.tokens[len(tokens):]
	return true
}

func (p *selectorParser) expect(token string) {
	if !p.consumeIfNext(token) {
		p.fail()
	}
}

func (p *selectorParser) parseDisjunction() dnfSelector {
	return p.parseSequence("||", func() dnfSelector { return p.parseSequence("&&", p.parseOperand) })
}

func (p *selectorParser) parseSequence(operator string, operand func() dnfSelector) dnfSelector {
	out := operand()
	for p.consumeIfNext(operator) {
		if next := operand(); (operator == "||") != p.negated {
			out = append(out, next...)
		} else {
			out = crossProduct(out, next)
		}
		if len(out) > maxAlternatives {
			p.err, p.tokens = errTooComplex, nil
			return nil
		}
	}
	return out
}

func crossProduct(left, right dnfSelector) (out dnfSelector) {
	for _, a := range left {
		for _, b := range right {
			out = append(out, slices.Concat(a, b))
		}
	}
	return out
}

func (p *selectorParser) parseOperand() (out dnfSelector) {
	switch {
	case p.consumeIfNext("!"):
		p.negated = !p.negated
		out = p.parseOperand()
		p.negated = !p.negated
	case p.consumeIfNext("("):
		out = p.parseDisjunction()
		p.expect(")")
	case p.consumeIfNext("all", "(", ")"):
		if !p.negated {
			out = dnfSelector{nil}
		}
	case p.consumeIfNext("has", "("):
		out = p.singleTerm(p.parseLabelKey(), selection.Exists, nil)
		p.expect(")")
	default:
		out = p.parseComparison(p.parseLabelKey())
	}
	return out
}

func (p *selectorParser) parseComparison(key string) dnfSelector {
	switch {
	case p.consumeIfNext("=="):
		return p.singleTerm(key, selection.In, []string{p.parseStringLiteral()})
	case p.consumeIfNext("!="):
		return p.singleTerm(key, selection.NotIn, []string{p.parseStringLiteral()})
	case p.consumeIfNext("in", "{"):
		return p.singleTerm(key, selection.In, p.parseValueSet())
	case p.consumeIfNext("not", "in", "{"):
		return p.singleTerm(key, selection.NotIn, p.parseValueSet())
	}
	p.fail()
	return nil
}

func (p *selectorParser) singleTerm(key string, operator selection.Operator, values []string) dnfSelector {
	if p.negated {
		operator = map[selection.Operator]selection.Operator{
			selection.In: selection.NotIn, selection.NotIn: selection.In, selection.Exists: selection.DoesNotExist,
		}[operator]
	}
	return dnfSelector{{{key, operator, values}}}
}

func (p *selectorParser) parseValueSet() []string {
	values := []string{p.parseStringLiteral()}
	for p.consumeIfNext(",") {
		values = append(values, p.parseStringLiteral())
	}
	p.expect("}")
	return values
}

func (p *selectorParser) parseLabelKey() (key string) {
	if len(p.tokens) == 0 || !labelToken.MatchString(p.tokens[0]) {
		p.fail()
		return ""
	}
	key, p.tokens = p.tokens[0], p.tokens[1:]
	return key
}

func (p *selectorParser) parseStringLiteral() (text string) {
	if len(p.tokens) == 0 || len(p.tokens[0]) < 2 || !strings.ContainsAny(p.tokens[0][:1], `"'`) {
		p.fail()
		return ""
	}
	text, p.tokens = p.tokens[0], p.tokens[1:]
	return text[1 : len(text)-1]
}
