package config

import (
	"errors"
	"strings"
	"testing"
)

// TestEncodings checks that byte order marks and editors' encodings are accepted.
func TestEncodings(t *testing.T) {
	const text = "# für uns\r\n[log]\r\nlevel = \"Debug\"\r\n"
	var wide []byte
	for _, r := range text {
		wide = append(wide, byte(r), byte(r>>8))
	}
	for name, data := range map[string]string{"with a mark": "\xef\xbb\xbf" + text, "UTF-16": "\xff\xfe" + string(wide), "no end of line": strings.TrimRight(text, "\r\n")} {
		if c, err := Parse("f", []byte(data)); err != nil || c.Log.Level != "debug" {
			t.Errorf("%s: %v, %v", name, c.Log, err)
		}
	}
	_, err := Parse("f", []byte("[log]\n# f\xfcr uns\nlevel = \"debug\"\n"))
	if e := new(Error); !errors.As(err, &e) || e.Line != 2 || !strings.Contains(e.Remedy, "iconv") {
		t.Errorf("Latin-1: %v", err)
	}
}

// TestRemedies checks that the error for a common mistake shows the correct syntax.
func TestRemedies(t *testing.T) {
	for line, want := range map[string]string{
		"level = info":                         `write level = "info"`,
		"level: info":                          `write level = "info"`,
		"level = \"info":                       `write level = "info"`,
		"level = info\"":                       `write level = "info"`,
		"level = 'info\"":                      `write level = "info"`,
		"level = “info”":                       "typographic",
		"level\u00a0= \"info\"":                "type the spaces again",
		"```toml":                              "remove this line",
		"level info":                           `write level = "info"`,
		"level =":                              "to use the default",
		"level":                                "to use the default",
		"// a remark":                          "a comment begins with #",
		"; a remark":                           "a comment begins with #",
		"level = 3":                            `write a string in quotes, such as level = "…"`,
		"[engine":                              "write [engine]",
		"engine]":                              "write [engine]",
		"[engine]\nrings = \"2\"":              "write a number without quotes",
		"[engine]\nrings: 2":                   "write rings = 2",
		"[trace]\ncommands = yes":              "write commands = true",
		"[trace]\ncommands = Off":              "write commands = false",
		"[trace]\ncommands = \"true\"":         "write commands = true or false, without quotes",
		"[iscsi]\nportals = \"[::]:3260\"":     "write a list in brackets",
		"[iscsi]\nportals = [\"[::]:3260\"\n":  "close this list",
		"[iscsi]\nportals = [127.0.0.1:3260]":  `write portals = ["127.0.0.1:3260"]`,
		"[iscsi]\nportals = [::]:3260, a:1":    `write portals = ["[::]:3260", "a:1"]`,
		"[iscsi]\nportals = [\"a:1\" \"b:2\"]": `write portals = ["a:1", "b:2"]`,
		"[iscsi]\nportals = [\"a:1\"\n\n[web]": `f:3:`,
		"[web]\naddress = [::]:9443":           `write address = "[::]:9443"`,
		"[network]\nbpf = off":                 `write bpf = "off"`,
		"[engine]\nbuffer_pool_mib = 1G":       `in digits only`,
		"[engine]\ndeadline = 30s":             `write deadline = "30s"`,
		"iscsi":                                `write [iscsi]`,
		"max-connections = 5":                  `write max_connections below [iscsi]`,
		"state_dir = \"/x\"":                   `above the first`,
		"[log]":                                `each [table] and each of its keys only once`,
		"[engine]\ndeadline = \"soon\"":        "write it as 30s",
	} {
		_, err := Parse("f", []byte("[log]\n"+line+"\n"))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q", line, err, want)
		}
	}
}
