package display

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/internal/terminal"
)

// Top prints the tables of `lunarctl top`. Unless once is set, it clears a terminal first.
func (screen Screen) Top(t *api.Top, once bool) error {
	if !once && terminal.Is(screen.Out) {
		_, _ = fmt.Fprint(screen.Out, clearScreen)
	}
	_, _ = Fprintf(screen.Out, "%s  over %v, via node %s\n\n",
		TimeCell(t.Time), t.Window.Round(time.Millisecond), t.Node)
	const rates = " R-IOPS W-IOPS READ-BW WRITE-BW R-P50 R-P99 W-P50 W-P99"
	const shares = " DIRECT CACHED"
	err := printRows(screen, t.Nodes, "NODE SESSIONS"+rates+shares, func(n *api.TopNode) []string {
		return slices.Concat([]string{n.Node, strconv.Itoa(n.Sessions)}, rateCells(&n.Rates), shareCells(&n.Split))
	})
	if err == nil {
		err = screen.printSection(t.Volumes != nil, func() error {
			return printRows(screen, t.Volumes, "VOLUME COORDINATOR"+rates+shares, func(v *api.TopVolume) []string {
				return slices.Concat([]string{v.Volume, v.Coordinator}, rateCells(&v.Rates), shareCells(&v.Split))
			})
		})
	}
	if err == nil {
		err = screen.printSection(len(t.LUNs) > 0, func() error { return screen.printTopLUNs(t.LUNs, rates) })
	}
	if err == nil {
		err = screen.printSection(len(t.Initiators) > 0, func() error {
			return printRows(screen, t.Initiators, "INITIATOR NODES RTT"+rates, func(i *api.TopInitiator) []string {
				return append([]string{i.Initiator, strings.Join(i.Nodes, ","), latencyCell(i.RTT)}, rateCells(&i.Rates)...)
			})
		})
	}
	screen.printNotes(t)
	return err
}

// printTopLUNs adds a column if a LUN has waited for its image's limit.
func (screen Screen) printTopLUNs(luns []api.TopLUN, rates string) error {
	header := "TARGET LUN IMAGE NODES" + rates
	limited := slices.ContainsFunc(luns, func(l api.TopLUN) bool { return l.LimitWait > 0 })
	if limited {
		header += " LIMIT-WAIT"
	}
	return printRows(screen, luns, header, func(l *api.TopLUN) []string {
		cells := []string{l.Target, strconv.Itoa(int(l.LUN)), l.Image, strings.Join(l.Nodes, ",")}
		if cells = append(cells, rateCells(&l.Rates)...); limited {
			cells = append(cells, latencyCell(l.LimitWait))
		}
		return cells
	})
}

// printNotes prints what the tables leave out.
func (screen Screen) printNotes(t *api.Top) {
	if more := t.LUNsActive - len(t.LUNs); more > 0 {
		_, _ = Fprintf(screen.Out, "\n%d more LUNs: --limit shows more\n", more)
	}
	if more := t.InitiatorsActive - len(t.Initiators); more > 0 {
		_, _ = Fprintf(screen.Out, "\n%d more initiators: --limit shows more\n", more)
	}
	for _, note := range t.Notes {
		_, _ = Fprintf(screen.Out, "\n%s\n", note)
	}
	WarnSilentNodes(screen.Err, "numbers", t.Silent)
}

// printSection prints a blank line and calls show, if shown is set.
func (screen Screen) printSection(shown bool, show func() error) error {
	if !shown {
		return nil
	}
	_, _ = fmt.Fprintln(screen.Out)
	return show()
}

func rateCells(r *api.Rates) []string {
	return []string{
		perSecond(r.Read.IOPS), perSecond(r.Write.IOPS), bandwidth(r.Read.Bandwidth), bandwidth(r.Write.Bandwidth),
		latencyCell(r.Read.P50), latencyCell(r.Read.P99), latencyCell(r.Write.P50), latencyCell(r.Write.P99),
	}
}

// shareCells formats the share of all I/O that is direct, and the share of the reads that the cache has served.
func shareCells(s *api.Split) []string {
	direct := s.DirectRead + s.DirectWrite
	return []string{
		shareCell(direct, direct+s.RedirectedRead+s.RedirectedWrite),
		shareCell(s.CachedRead, s.DirectRead+s.RedirectedRead),
	}
}

// shareCell formats a percentage, or returns "" if all is 0.
func shareCell(part, all float64) string {
	if all == 0 {
		return ""
	}
	return fmt.Sprintf("%.0f%%", 100*part/all)
}

func perSecond(n float64) string {
	if n == 0 {
		return ""
	}
	return strconv.FormatFloat(n, 'f', 0, 64)
}

func bandwidth(n float64) string {
	if n == 0 {
		return ""
	}
	return fmt.Sprintf("%.1fMiB/s", n/(1<<20))
}

// latencyCell is like DurationCell, but returns "" for 0.
func latencyCell(d time.Duration) string {
	if d == 0 {
		return ""
	}
	return DurationCell(d)
}
