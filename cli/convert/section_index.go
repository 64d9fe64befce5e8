package convert

import "slices"

// sectionIndex finds the sections that may select the same pods as another, without comparing all pairs.
type sectionIndex struct {
	sections []ruleSection
	byKey    map[string]sectionsByValue // filled on demand
}

// sectionsByValue holds the positions of all sections, by the value that their subjects require of one label.
type sectionsByValue struct {
	requiring map[string][]int
	others    []int
}

// candidates returns the positions of the sections before and after section i, in ascending order. It omits only
// sections whose subject requires another value of a label than the subject of section i does.
func (x sectionIndex) candidates(i int) (earlier, later []int) {
	subject := x.sections[i].subject.labels
	fewest := x.split("").others                     // no subject requires the empty key
	isContradictory := areDisjoint(subject, subject) // such a subject may imply several values of a label
	for _, r := range requirements(subject) {
		if value, isRequired := subject.RequiresExactMatch(r.Key()); isRequired && !isContradictory {
			if by := x.split(r.Key()); len(by.requiring[value])+len(by.others) < len(fewest) {
				fewest = slices.Concat(by.requiring[value], by.others)
				slices.Sort(fewest)
			}
		}
	}
	own, _ := slices.BinarySearch(fewest, i)
	return fewest[:own], fewest[own+1:]
}

func (x sectionIndex) split(key string) sectionsByValue {
	by, isKnown := x.byKey[key]
	if isKnown {
		return by
	}
	by.requiring = map[string][]int{}
	for i, s := range x.sections {
		if value, isRequired := s.subject.labels.RequiresExactMatch(key); isRequired {
			by.requiring[value] = append(by.requiring[value], i)
		} else {
			by.others = append(by.others, i)
		}
	}
	x.byKey[key] = by
	return by
}
