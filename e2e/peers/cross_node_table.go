package peers

import (
	"fmt"
	"slices"
	"strings"
)

// markdown returns a table of each side's medians, a table of Kith's ratios to the other sides, and the notes.
func (r *crossNodeResult) markdown(header string) string {
	kith := r.sides[slices.IndexFunc(r.sides, func(s *side) bool { return s.key == kithSide })]
	medians, ratios := [][]string{{""}}, [][]string{{"Kith ÷"}}
	for _, s := range r.sides {
		medians[0] = append(medians[0], s.name)
		if s != kith {
			ratios[0] = append(ratios[0], s.name)
		}
	}
	for _, load := range r.loads {
		for _, figure := range []struct {
			unit, ratioUnit string
			of              func(turnResult) float64
		}{
			{load.unit.rateName, "rate", func(t turnResult) float64 { return t.rate }},
			{load.unit.cpuName, "CPU", func(t turnResult) float64 { return t.cpu }},
		} {
			medianRow, ratioRow := []string{load.name + ": " + figure.unit}, []string{load.name + ": " + figure.ratioUnit}
			for _, s := range r.sides {
				values, quotients := r.series(turnKey{load.name, s}, turnKey{load.name, kith}, figure.of)
				medianRow = append(medianRow, formatMedian(values))
				if s != kith {
					ratioRow = append(ratioRow, formatQuartiles(quotients))
				}
			}
			medians, ratios = append(medians, medianRow), append(ratios, ratioRow)
		}
	}
	var b strings.Builder
	fmt.Fprintf(&b, "%s Medians of %d rounds. CPU time covers both nodes.\n\n", header, len(r.rounds))
	writeAligned(&b, medians)
	b.WriteString("\nKith's result divided by that of each other side in the same round: median (quartiles).\n\n")
	writeAligned(&b, ratios)
	r.writeNotes(&b)
	return b.String()
}

// series returns a figure of the turn key in each round, and the figure of the turn numerator divided by it. Each list
// omits the rounds in which a turn that it needs has failed.
func (r *crossNodeResult) series(key, numerator turnKey, figure func(turnResult) float64) (values, quotients []float64) {
	for _, round := range r.rounds {
		turn, ok := round[key]
		if !ok {
			continue
		}
		values = append(values, figure(turn))
		if other, ok := round[numerator]; ok {
			quotients = append(quotients, figure(other)/figure(turn))
		}
	}
	return values, quotients
}

func (r *crossNodeResult) writeNotes(b *strings.Builder) {
	b.WriteString("\n")
	for _, s := range r.sides {
		fmt.Fprintf(b, "- %s: %s\n", s.name, s.note)
		for _, load := range r.loads {
			if errs := r.failures[turnKey{load.name, s}]; len(errs) > 0 {
				cause := strings.ReplaceAll(errs[0].Error(), "\n", "; ")
				fmt.Fprintf(b, "  - %s: %d of %d turns failed and are left out: %s\n", load.name, len(errs), len(r.rounds), cause)
			}
		}
	}
}

// quantile interpolates the q-quantile of numbers, which must not be empty.
func quantile(numbers []float64, q float64) float64 {
	sorted, position := slices.Sorted(slices.Values(numbers)), q*float64(len(numbers)-1)
	i := int(position)
	return sorted[i] + (position-float64(i))*(sorted[min(i+1, len(sorted)-1)]-sorted[i])
}

func formatMedian(numbers []float64) string {
	if len(numbers) == 0 {
		return "–"
	}
	return formatNumber(quantile(numbers, 0.5))
}

func formatQuartiles(numbers []float64) string {
	if len(numbers) == 0 {
		return "–"
	}
	return fmt.Sprintf("%.2f (%.2f–%.2f)", quantile(numbers, 0.5), quantile(numbers, 0.25), quantile(numbers, 0.75))
}
