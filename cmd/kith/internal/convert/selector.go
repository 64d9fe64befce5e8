package convert

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/selection"
)

// dnfSelector is a selector in disjunctive normal form: it matches if all terms of any one alternative match.
type alternatives [][]term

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

// parseSelector parses a Calico selector. Substring operators and global() have no equivalent and are errors.
func parseSelector(text string) (alternatives, error) {
	if len(text) > maxSelectorBytes {
		return nil, errTooComplex
	}
	p := parser{tokens: selectorToken.FindAllString(text, -1)}
	if len(p.tokens) == 0 {
		return alternatives{nil}, nil
	}
	out := p.disjunction()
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
type parser struct {
	tokens  []string
	negated bool
	err     error
}

func (p *parser) fail() {
	if p.err == nil {
		p.err = fmt.Errorf("unsupported or incomplete selector at %.30q", strings.Join(p.tokens, " "))
	}
	p.tokens = nil
}

func (p *parser) accept(tokens ...string) bool {
	if len(p.tokens) < len(tokens) || !slices.Equal(p.tokens[:len(tokens)], tokens) {
		return false
	}
	p.tokens = p.tokens[len(tokens):]
	return true
}

func (p *parser) expect(token string) {
	if !p.accept(token) {
		p.fail()
	}
}

func (p *parser) disjunction() alternatives {
	return p.sequence("||", func() alternatives { return p.sequence("&&", p.operand) })
}

func (p *parser) sequence(operator string, operand func() alternatives) alternatives {
	out := operand()
	for p.accept(operator) {
		if next := operand(); (operator == "||") != p.negated {
			out = append(out, next...)
		} else {
			out = product(out, next)
		}
		if len(out) > maxAlternatives {
			p.err, p.tokens = errTooComplex, nil
			return nil
		}
	}
	return out
}

func product(left, right alternatives) (out alternatives) {
	for _, a := range left {
		for _, b := range right {
			out = append(out, slices.Concat(a, b))
		}
	}
	return out
}

func (p *parser) operand() (out alternatives) {
	switch {
	case p.accept("!"):
		p.negated = !p.negated
		out = p.operand()
		p.negated = !p.negated
	case p.accept("("):
		out = p.disjunction()
		p.expect(")")
	case p.accept("all", "(", ")"):
		if !p.negated {
			out = alternatives{nil}
		}
	case p.accept("has", "("):
		out = p.term(p.label(), selection.Exists, nil)
		p.expect(")")
	default:
		out = p.comparison(p.label())
	}
	return out
}

func (p *parser) comparison(key string) alternatives {
	switch {
	case p.accept("=="):
		return p.term(key, selection.In, []string{p.literal()})
	case p.accept("!="):
		return p.term(key, selection.NotIn, []string{p.literal()})
	case p.accept("in", "{"):
		return p.term(key, selection.In, p.set())
	case p.accept("not", "in", "{"):
		return p.term(key, selection.NotIn, p.set())
	}
	p.fail()
	return nil
}

func (p *parser) term(key string, operator selection.Operator, values []string) alternatives {
	if p.negated {
		operator = map[selection.Operator]selection.Operator{
			selection.In: selection.NotIn, selection.NotIn: selection.In, selection.Exists: selection.DoesNotExist,
		}[operator]
	}
	return alternatives{{{key, operator, values}}}
}

func (p *parser) set() []string {
	values := []string{p.literal()}
	for p.accept(",") {
		values = append(values, p.literal())
	}
	p.expect("}")
	return values
}

func (p *parser) label() (key string) {
	if len(p.tokens) == 0 || !labelToken.MatchString(p.tokens[0]) {
		p.fail()
		return ""
	}
	key, p.tokens = p.tokens[0], p.tokens[1:]
	return key
}

func (p *parser) literal() (text string) {
	if len(p.tokens) == 0 || len(p.tokens[0]) < 2 || !strings.ContainsAny(p.tokens[0][:1], `"'`) {
		p.fail()
		return ""
	}
	text, p.tokens = p.tokens[0], p.tokens[1:]
	return text[1 : len(text)-1]
}
