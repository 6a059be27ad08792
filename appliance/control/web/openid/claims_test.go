package openid

import (
	"encoding/json"
	"strings"
	"testing"
	"unicode"

	"lunar/appliance/api"
	"lunar/appliance/config"
)

var nested = config.OIDC{GroupsClaim: "realm.roles", AdminGroups: []string{"a"}, ReadOnlyGroups: []string{"r"}}

var roleOfClaims = map[string]string{
	`{"realm":{"roles":["r","a"]}}`:            api.WebAdmin,
	`{"realm.roles":"r","email":"two\nlines"}`: api.WebReadOnly,
	`{"realm":{"roles":["A","ab",["a"],{}]}}`:  "",
	`{"realm":"a","roles":["a"]}`:              "",
}

func FuzzClaims(f *testing.F) {
	for text := range roleOfClaims {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		var claims claimSet
		json.Unmarshal([]byte(text), &claims)
		id, err := claims.identity(nested)
		want, known := roleOfClaims[text]
		if known && id.Role != want || (id.Role == "") != (err != nil) || strings.ContainsFunc(id.Name, unicode.IsControl) {
			t.Errorf("%s: %+v, %v", text, id, err)
		}
	})
}
