package server

import (
	"bytes"
	"encoding/json"
	"reflect"
	"regexp"
	"slices"
	"strings"
)

// secretSuffixes end the names of the JSON fields that hold secrets. A webhook's URL is one.
var secretSuffixes = []string{"secret", "password", "passphrase", "token", "key", "keys", "url"}

// commandFields hold the command lines of a hook, which may include secrets.
var commandFields = []string{"before", "after"}

var urlCredentials = regexp.MustCompile(`://[^/\s]+@`)

// MaskCredentials replaces the user and password of each URL in text by asterisks.
func MaskCredentials(text string) string { return urlCredentials.ReplaceAllString(text, "://***@") }

// isSecret reports whether a field's string is a secret. It folds case as package json does when it
// matches names.
func isSecret(field string) bool {
	field = strings.ToLower(strings.ToUpper(field))
	return slices.Contains(commandFields, field) ||
		slices.ContainsFunc(secretSuffixes, func(suffix string) bool { return strings.HasSuffix(field, suffix) })
}

// hasSecretField reports whether a value of type t, which may be nil, can hold a secret.
func hasSecretField(t reflect.Type) bool {
	if t == nil {
		return false
	}
	switch t.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
		return hasSecretField(t.Elem())
	case reflect.Struct:
		for f := range t.Fields() {
			name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
			if f.IsExported() && (isSecret(name) && f.Type.Kind() == reflect.String || hasSecretField(f.Type)) {
				return true
			}
		}
	}
	return false
}

// maskSecrets returns a JSON value with sorted fields and with each secret replaced by asterisks,
// and whether it had one. It returns nil if data is not JSON.
func maskSecrets(data []byte) (masked json.RawMessage, found bool) {
	dec := json.NewDecoder(bytes.NewReader(data))
	dec.UseNumber()
	var value any
	if dec.Decode(&value) != nil || len(bytes.TrimSpace(data[dec.InputOffset():])) > 0 {
		return nil, false
	}
	masked, _ = json.Marshal(maskValue(value, false, &found)) // what was decoded can be encoded
	return masked, found
}

func maskValue(value any, secret bool, found *bool) any {
	switch v := value.(type) {
	case string:
		if secret && v != "" {
			*found = true
			return "***"
		}
		masked := MaskCredentials(v)
		*found = *found || masked != v
		return masked
	case []any:
		for i := range v {
			v[i] = maskValue(v[i], secret, found)
		}
	case map[string]any:
		for name := range v {
			v[name] = maskValue(v[name], isSecret(name), found)
		}
	}
	return value
}
