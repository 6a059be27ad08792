package main

import (
	"fmt"
	"os"
	"strings"

	"lunar/appliance/cmd/lunarctl/display"
	"lunar/appliance/internal/secret"
	"lunar/appliance/internal/terminal"
)

// readSecret reads one line from standard input, without echo if that is a terminal. It warns of
// characters that the user may not know of.
func (c *cli) readSecret(prompt string) (string, error) {
	line, err := c.readHidden(prompt)
	if unseen := secret.Unseen(line); unseen != "" && !c.json {
		c.notice("the secret %s, which is treated as part of the secret", unseen)
	}
	return line, err
}

// readWord reads a token or a URL, of which spaces at the ends cannot be a part.
func (c *cli) readWord(prompt string) (string, error) {
	line, err := c.readHidden(prompt)
	line = strings.TrimSpace(line)
	if unseen := secret.Unseen(line); unseen != "" {
		return "", usagef("the secret on standard input %s", unseen)
	}
	return line, err
}

func (c *cli) readHidden(prompt string) (string, error) {
	if file, ok := c.in.(*os.File); ok {
		if restore, err := terminal.EchoOff(int(file.Fd())); err == nil {
			defer restore()
			_, _ = display.Fprintf(c.err, "%s", prompt)
			defer func() { _, _ = fmt.Fprintln(c.err) }()
		}
	}
	line, err := secret.ReadLine(c.in)
	switch {
	case err != nil:
		return "", usagef("the secret on standard input %v", err)
	case line == "":
		return "", usagef("no secret on standard input; provide it as one line")
	}
	return line, nil
}

// readNewSecret reads a secret. On a terminal it asks twice, because typing is not echoed.
func (c *cli) readNewSecret(prompt string) (string, error) {
	first, err := c.readSecret(prompt)
	if err != nil || !terminal.Is(c.in) {
		return first, err
	}
	again, err := c.readHidden("Once more: ")
	if err == nil && again != first {
		err = usagef("the two entries differ; nothing was changed")
	}
	return first, err
}
