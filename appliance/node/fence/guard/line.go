package guard

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// A node and a guard exchange one line of text each way:
//
//	end INCARNATION REASON → ended FIRST LATEST TEXT or refused TEXT
//	yield → the same; only from the guard of a later daemon of the same node
//
// FIRST to LATEST are the incarnations of the node that have ended, with all their writes.
const (
	verbEnd     = "end"
	verbYield   = "yield"
	verbEnded   = "ended"
	verbRefused = "refused"
)

// Bounds of a line, bytes.
const (
	maxLine   = 512
	maxReason = 256
)

var errLine = errors.New("malformed line")

// peerRequest is a request from another node, or from a later guard of this node.
type peerRequest struct {
	verb        string
	incarnation uint64 // with verbEnd
	reason      string
}

func (o peerRequest) line() string {
	if o.verb == verbYield {
		return verbYield + "\n"
	}
	return fmt.Sprintf("%s %d %s\n", o.verb, o.incarnation, printable(o.reason, maxReason))
}

// parsePeerRequest parses a line without its newline.
func parsePeerRequest(line string) (peerRequest, error) {
	if line == verbYield {
		return peerRequest{verb: verbYield}, nil
	}
	verb, rest, _ := strings.Cut(line, " ")
	number, reason, found := strings.Cut(rest, " ")
	if verb != verbEnd || !found {
		return peerRequest{}, fmt.Errorf("%w: not `end INCARNATION REASON`", errLine)
	}
	incarnation, err := parseNumber(number)
	if err != nil {
		return peerRequest{}, err
	}
	if reason == "" || len(reason) > maxReason || reason != printable(reason, maxReason) {
		return peerRequest{}, fmt.Errorf("%w: the reason must be printable, %d bytes at most", errLine, maxReason)
	}
	return peerRequest{verbEnd, incarnation, reason}, nil
}

// parseNumber accepts only the canonical form of a positive number.
func parseNumber(text string) (uint64, error) {
	n, err := strconv.ParseUint(text, 10, 64)
	if err != nil || n == 0 || strconv.FormatUint(n, 10) != text {
		return 0, fmt.Errorf("%w: %.24q is not a valid incarnation", errLine, text)
	}
	return n, nil
}

// peerReply reports which incarnations have ended, or why that is not proven.
type peerReply struct {
	first, latest uint64 // both 0: refused
	detail        string
}

func (a peerReply) line() string {
	if a.latest == 0 {
		return verbRefused + " " + printable(a.detail, maxReason) + "\n"
	}
	return fmt.Sprintf("%s %d %d %s\n", verbEnded, a.first, a.latest, printable(a.detail, maxReason))
}

func parsePeerReply(line string) (peerReply, error) {
	verb, rest, _ := strings.Cut(line, " ")
	if verb == verbRefused {
		return peerReply{detail: printable(rest, maxReason)}, nil
	}
	part := strings.SplitN(rest, " ", 3)
	if verb != verbEnded || len(part) != 3 {
		return peerReply{}, fmt.Errorf("%w: %.24q is not a valid reply", errLine, line)
	}
	first, err := parseNumber(part[0])
	if err != nil {
		return peerReply{}, err
	}
	latest, err := parseNumber(part[1])
	if err == nil && latest < first {
		err = fmt.Errorf("%w: %d comes before %d", errLine, latest, first)
	}
	return peerReply{first, latest, printable(part[2], maxReason)}, err
}

// readLine reads one line and strips its newline.
func readLine(r io.Reader) (string, error) {
	line, err := bufio.NewReaderSize(io.LimitReader(r, maxLine), maxLine).ReadString('\n')
	if err != nil {
		return "", fmt.Errorf("%w: no line ending within %d bytes: %w", errLine, maxLine, err)
	}
	return strings.TrimSuffix(line, "\n"), nil
}

// printable returns text cut to limit bytes, with unprintable characters replaced, and never empty.
func printable(text string, limit int) string {
	text = strings.Map(func(r rune) rune {
		if r == utf8.RuneError || !unicode.IsPrint(r) {
			return '?'
		}
		return r
	}, text)
	for len(text) > limit {
		_, size := utf8.DecodeLastRuneInString(text)
		text = text[:len(text)-size]
	}
	if text == "" {
		return "?"
	}
	return text
}
