package main

import (
	"fmt"
	"io"
	"os"
	"strings"

	"lunar/appliance/internal/terminal"
	"lunar/appliance/internal/textfile"
)

// maxSecret bounds the bytes read for a secret. CHAP's own limit is 255 (RFC 7143 §12.1).
const maxSecret = 4096

// readSecret reads one line from standard input, without echo if that is a terminal.
func (c *cli) readSecret(prompt string) (string, error) {
	if file, ok := c.in.(*os.File); ok {
		if restore, err := terminal.EchoOff(int(file.Fd())); err == nil {
			defer restore()
			_, _ = fmt.Fprint(c.err, prompt)
			defer func() { _, _ = fmt.Fprintln(c.err) }()
		}
	}
	line, err := terminal.ReadLine(io.LimitReader(c.in, maxSecret))
	if err != nil {
		return "", fmt.Errorf("read the secret from standard input: %w", err)
	}
	text, err := textfile.Decode(line)
	if err != nil {
		text = line // a secret may have any bytes
	}
	secret := strings.TrimRight(string(text), "\r\n")
	if secret == "" {
		return "", usagef("no secret on standard input; give it as one line")
	}
	return secret, nil
}

// readNewSecret reads a secret. On a terminal it asks twice, because typing is not echoed.
func (c *cli) readNewSecret(prompt string) (string, error) {
	secret, err := c.readSecret(prompt)
	if err != nil || !terminal.Is(c.in) {
		return secret, err
	}
	again, err := c.readSecret("Once more: ")
	if err == nil && again != secret {
		err = usagef("the two differ; nothing was changed")
	}
	return secret, err
}
