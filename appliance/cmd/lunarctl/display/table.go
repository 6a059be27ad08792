package display

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"unicode/utf8"

	"golang.org/x/sys/unix"

	"lunar/appliance/internal/terminal"
)

// Screen is where a command prints.
type Screen struct {
	Out, Err io.Writer
}

func printRows[T any](screen Screen, values []T, header string, row func(*T) []string) error {
	return screen.Table(header, Rows(values, row))
}

// Rows returns the cells of each value.
func Rows[T any](values []T, row func(*T) []string) [][]string {
	rows := make([][]string, len(values))
	for i := range values {
		rows[i] = row(&values[i])
	}
	return rows
}

// Table prints aligned columns. An empty cell prints as a dash, so that no field is missing
// when a script splits a line. On a terminal the table fits the width, and states are coloured.
func (screen Screen) Table(header string, rows [][]string) error {
	t := textTable{columns: strings.Fields(header), rows: rows}
	for _, row := range rows {
		for i, cell := range row {
			row[i] = cmp.Or(terminal.Escape(cell), "-")
		}
	}
	var dropped []string
	if width := Width(screen.Out); width > 0 && !slices.Contains(t.columns, "URI") { // keep URIs
		dropped = t.fit(width)
	}
	t.print(screen.Out)
	if len(dropped) > 0 {
		_, _ = Fprintf(screen.Err, "(too narrow for %s; a wider terminal or --json shows them)\n",
			strings.Join(dropped, ", "))
	}
	return nil
}

type textTable struct {
	columns []string
	rows    [][]string
}

// columnGap separates the columns.
const columnGap = "  "

// optionalColumns are dropped on a narrow terminal, in this order.
var optionalColumns = []string{
	"WHEN", "TASK", "LANE", "SERIAL", "IN-FLIGHT", "AUTOMETRIC", "FAMILY", "DAEMON", "HOLD", "PORTAL", "COMMANDS", "VOTE", "JOINED",
	"CACHE-MEMORY", "METADATA", "CACHED-READ", "ID", "BEGUN", "EVERY", "LAST-SUCCESS",
	"FILESYSTEM", "CHAP", "SINCE", "NODES", "DEVICE", "R-P50", "W-P50", "RTT-P50", "JITTER", "EXCLUSIVE", "SESSIONS", "ALLOW", "SNAPSHOT",
}

// widths returns the width of each column.
func (t *textTable) widths() []int {
	out := make([]int, len(t.columns))
	for i, name := range t.columns {
		out[i] = len(name)
		for _, row := range t.rows {
			out[i] = max(out[i], utf8.RuneCountInString(row[i]))
		}
	}
	return out
}

func totalWidth(widths []int) int {
	sum := len(columnGap) * (len(widths) - 1)
	for _, w := range widths {
		sum += w
	}
	return sum
}

// fit narrows the table to width. It drops empty columns, then optional ones, and then shortens the
// widest cells. It returns the names of the dropped columns that were not empty.
func (t *textTable) fit(width int) (dropped []string) {
	for i := len(t.columns) - 1; i > 0 && totalWidth(t.widths()) > width; i-- {
		if !slices.ContainsFunc(t.rows, func(row []string) bool { return row[i] != "-" }) {
			t.remove(i)
		}
	}
	for _, name := range optionalColumns {
		if totalWidth(t.widths()) <= width {
			return dropped
		}
		if i := slices.Index(t.columns, name); i > 0 {
			t.remove(i)
			dropped = append(dropped, name)
		}
	}
	for {
		widths := t.widths()
		over := totalWidth(widths) - width
		if i := slices.Index(t.columns, "NAA"); i >= 0 {
			widths[i] = 0 // never shortened, because users copy it
		}
		widest := slices.Max(widths)
		if over <= 0 || widest <= minCellWidth {
			return dropped
		}
		t.shorten(slices.Index(widths, widest), max(widest-over, minCellWidth, widest*3/4))
	}
}

// minCellWidth is the width below which no cell is shortened.
const minCellWidth = 12

func (t *textTable) remove(column int) {
	t.columns = slices.Delete(slices.Clone(t.columns), column, column+1)
	for i, row := range t.rows {
		t.rows[i] = slices.Delete(slices.Clone(row), column, column+1)
	}
}

// shorten cuts the middle out of a column's cells, because names differ at their start and end.
func (t *textTable) shorten(column, width int) {
	for _, row := range t.rows {
		if text := []rune(row[column]); len(text) > width {
			head := (width - 1) / 2
			row[column] = string(text[:head]) + "…" + string(text[len(text)-(width-1-head):])
		}
	}
	if name := t.columns[column]; len(name) > width {
		t.columns[column] = name[:width]
	}
}

func (t *textTable) print(out io.Writer) {
	widths := t.widths()
	colours := HasColours(out)
	write := func(cells []string, colour func(string) string) {
		var b strings.Builder
		for i, cell := range cells {
			b.WriteString(colour(cell))
			if i < len(cells)-1 {
				b.WriteString(strings.Repeat(" ", widths[i]-utf8.RuneCountInString(cell)) + columnGap)
			}
		}
		_, _ = fmt.Fprintln(out, b.String())
	}
	plain := func(cell string) string { return cell }
	write(t.columns, plain)
	for _, row := range t.rows {
		if colours {
			write(row, Coloured)
		} else {
			write(row, plain)
		}
	}
}

// Width returns 0 if w is not a terminal or its width is unknown.
func Width(w any) int {
	file, ok := w.(*os.File)
	if !ok {
		return 0
	}
	size, err := unix.IoctlGetWinsize(int(file.Fd()), unix.TIOCGWINSZ)
	if err != nil {
		return 0
	}
	return int(size.Col)
}

// HasColours reports whether w shows colours and the user wants them (no-color.org).
func HasColours(w any) bool {
	return terminal.Is(w) && os.Getenv("NO_COLOR") == "" && os.Getenv("TERM") != "dumb"
}

// ECMA-48 escape sequences for the colours of states.
const (
	green  = "\x1b[32m"
	yellow = "\x1b[33m"
	red    = "\x1b[31m"
	normal = "\x1b[0m"
)

var stateColours = map[string]string{
	"Direct": green, "Online": green, "Up": green, "PASS": green, "healthy": green, "clean": green, "ok": green,
	"Redirected": yellow, "Paused": yellow, "Draining": yellow, "Drained": yellow, "Leaving": yellow, "Partitioned": yellow,
	"WARNING": yellow, "warning": yellow,
	"Unavailable": red, "Down": red, "Silent": red, "lost": red, "FAILURE": red, "Evicted": red, "critical": red,
	"Stuck": red, "stale": red,
}

// Coloured gives a state its colour, and leaves other words alone.
func Coloured(word string) string {
	state, _, _ := strings.Cut(word, ",")
	if colour := stateColours[state]; colour != "" {
		return colour + word + normal
	}
	return word
}
