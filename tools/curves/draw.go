package main

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
)

const (
	svgWidth, svgHeight     = 760, 360
	marginLeft, marginRight = 60, 20
	marginTop, marginBottom = 40, 50
	legendLineHeight        = 18
)

// renderSVG draws the chart. Both axes are logarithmic, so linear growth is parallel to the dashed line.
func (ch chart) renderSVG(found benchmarkResults) string {
	x, y := logAxis{math.Inf(1), math.Inf(-1)}, logAxis{math.Inf(1), math.Inf(-1)}
	for _, c := range ch.curves {
		for size, f := range ch.curveValues(found, c) {
			x, y = x.extendTo(float64(size)), y.extendTo(f)
		}
	}
	x, y = x.roundToDecades(), y.roundToDecades()
	atX := func(f float64) float64 { return marginLeft + x.fraction(f)*(svgWidth-marginLeft-marginRight) }
	atY := func(f float64) float64 {
		return svgHeight - marginBottom - y.fraction(f)*(svgHeight-marginTop-marginBottom)
	}
	var b strings.Builder
	total := svgHeight + legendLineHeight*len(ch.curves) + 10
	fmt.Fprintf(&b, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d" font-family="sans-serif" font-size="13" fill="#7d8590">
<text x="%d" y="20" font-size="15">%s, %s</text>
`, svgWidth, total, marginLeft, ch.title, ch.unit)
	for f := x.from; f <= x.to*1.01; f *= 10 {
		fmt.Fprintf(&b, `<path d="M%.1f %d V%d" stroke="#7d859040"/><text x="%.1f" y="%d" text-anchor="middle">%s</text>`+"\n", atX(f), marginTop, svgHeight-marginBottom, atX(f), svgHeight-marginBottom+18, formatThousands(int(f+0.5)))
	}
	for f := y.from; f <= y.to*1.01; f *= 10 {
		fmt.Fprintf(&b, `<path d="M%d %.1f H%d" stroke="#7d859040"/><text x="%d" y="%.1f" text-anchor="end">%g</text>`+"\n", marginLeft, atY(f), svgWidth-marginRight, marginLeft-6, atY(f)+4, math.Round(f*1e6)/1e6)
	}
	rise := min(x.to/x.from, y.to/y.from)
	fmt.Fprintf(&b, `<path d="M%.1f %.1f L%.1f %.1f" stroke="#7d8590" stroke-dasharray="4 4"/>`+"\n", atX(x.from), atY(y.from), atX(x.from*rise), atY(y.from*rise))
	colours := []string{"#2f81f7", "#e5534b", "#57ab5a", "#c69026", "#986ee2", "#cc6b2c", "#39c5cf"}
	for i, c := range ch.curves {
		all := ch.curveValues(found, c)
		var points []string
		for _, size := range slices.Sorted(maps.Keys(all)) {
			points = append(points, fmt.Sprintf("%.1f,%.1f", atX(float64(size)), atY(all[size])))
			fmt.Fprintf(&b, `<circle cx="%.1f" cy="%.1f" r="3.5" fill="%s"/>`+"\n", atX(float64(size)), atY(all[size]), colours[i])
		}
		at := svgHeight + legendLineHeight*i
		fmt.Fprintf(&b, `<polyline points="%s" fill="none" stroke="%s" stroke-width="2"/>`+"\n", strings.Join(points, " "), colours[i])
		fmt.Fprintf(&b, `<path d="M%d %d h24" stroke="%s" stroke-width="3"/><text x="%d" y="%d">%s</text>`+"\n", marginLeft, at-4, colours[i], marginLeft+32, at, c.name)
	}
	return b.String() + "</svg>\n"
}

// logAxis is the range of a logarithmic axis.
type logAxis struct{ from, to float64 }

func (a logAxis) extendTo(f float64) logAxis {
	if f <= 0 {
		return a
	}
	return logAxis{min(a.from, f), max(a.to, f)}
}

// roundToDecades widens the range to powers of ten.
func (a logAxis) roundToDecades() logAxis {
	if a.from > a.to {
		return logAxis{1, 10}
	}
	from, to := math.Floor(math.Log10(a.from)+1e-9), math.Ceil(math.Log10(a.to)-1e-9)
	return logAxis{math.Pow(10, from), math.Pow(10, max(to, from+1))}
}

// fraction returns the position of f on the axis, from 0 to 1.
func (a logAxis) fraction(f float64) float64 {
	return math.Log10(max(f, a.from)/a.from) / math.Log10(a.to/a.from)
}
