package config

import (
	"bytes"
	"errors"
	"fmt"
	"strings"

	"github.com/pelletier/go-toml/v2"
	"github.com/pelletier/go-toml/v2/unstable"

	"lunar/appliance/internal/textfile"
)

// Parse decodes data over the defaults and validates the result; file is for the errors only.
func Parse(file string, data []byte) (Config, error) {
	text, err := textfile.Decode(data)
	if encoding := new(textfile.EncodingError); errors.As(err, &encoding) {
		return Config{}, &Error{File: file, Line: encoding.Line,
			Problem: fmt.Sprintf("holds the byte %#x, which is not UTF-8", encoding.Byte),
			Remedy:  "save the file as UTF-8; iconv -f WINDOWS-1252 -t UTF-8 does that"}
	}
	data = text
	if i := bytes.IndexByte(data, 0); i >= 0 {
		return Config{}, &Error{
			File: file, Line: 1 + bytes.Count(data[:i], []byte("\n")),
			Problem: "holds a zero byte: the file is damaged", Remedy: "restore it, or remove it to run with the defaults",
		}
	}
	c := Default()
	dec := toml.NewDecoder(bytes.NewReader(data)).DisallowUnknownFields()
	if err := dec.Decode(&c); err != nil {
		e := decodeError(file, err)
		e.refineRemedy(data)
		return Config{}, e
	}
	c.normalizeKeywords()
	if err := c.Validate(); err != nil {
		err.File = file
		err.Line = lineOf(data, err.Key)
		return Config{}, err
	}
	return c, nil
}

// normalizeKeywords makes the enumerated values case-insensitive.
func (c *Config) normalizeKeywords() {
	for _, word := range []*string{&c.Log.Level, &c.Log.Format, &c.Cluster.Profile, &c.Cluster.Role, &c.Network.Profile,
		&c.Network.BPF, &c.Trace.BPF} {
		*word = strings.ToLower(strings.TrimSpace(*word))
	}
}

const cannotParse = "cannot be parsed"

func decodeError(file string, err error) *Error {
	e := &Error{File: file, Problem: cannotParse, Remedy: "fix the line; `lunard --check --config FILE` tests it", Err: err}
	var strict *toml.StrictMissingError
	if errors.As(err, &strict) && len(strict.Errors) > 0 {
		first := &strict.Errors[0]
		e.Line, _ = first.Position()
		e.Key = strings.Join(first.Key(), ".")
		e.Problem, e.Remedy, e.Err = "unknown key", "check its spelling and its [table], or remove it", nil
		if place := keyLocation(e.Key); place != "" {
			e.Remedy = suggest("%s", place)
		}
		return e
	}
	var de *toml.DecodeError
	if errors.As(err, &de) {
		e.Line, _ = de.Position()
		e.Key = strings.Join(de.Key(), ".")
		e.Err = errors.New(strings.TrimPrefix(de.Error(), "toml: "))
	}
	return e
}

// lineOf returns the line that sets a dotted key, or 0 if none does. data must be valid TOML.
func lineOf(data []byte, key string) int {
	var p unstable.Parser
	p.Reset(data)
	table := ""
	for p.NextExpression() {
		node := p.Expression()
		name, at := keyOf(node)
		switch {
		case node.Kind == unstable.Table:
			table = name + "."
		case table+name == key:
			return 1 + bytes.Count(data[:at], []byte("\n"))
		}
	}
	return 0
}

// keyOf returns an expression's dotted key and its offset.
func keyOf(node *unstable.Node) (string, uint32) {
	var parts []string
	var at uint32
	for it := node.Key(); it.Next(); {
		if len(parts) == 0 {
			at = it.Node().Raw.Offset
		}
		parts = append(parts, string(it.Node().Data))
	}
	return strings.Join(parts, "."), at
}
