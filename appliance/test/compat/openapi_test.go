package compat

import (
	"cmp"
	"encoding/json"
	"net/http"
	"os"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"lunar/appliance/control/openapi"
	"lunar/appliance/control/openapi/describe"
	"lunar/appliance/control/server"
	"lunar/appliance/test/lab/apicheck"
)

// TestOpenAPI fails when the description lags. It also lists the names that generated clients use.
func TestOpenAPI(t *testing.T) {
	want, err := describe.Document(newServer(t).Routes(), repository+"/appliance/api")
	must(t, err)
	if *update {
		must(t, os.WriteFile(repository+"/appliance/control/openapi/openapi.json", want, 0o644))
	} else if openapi.JSON != string(want) {
		t.Error("the description lags behind the routes, the roles or package api: run make openapi")
	}
	var document struct {
		Paths map[string]map[string]struct{ OperationID string }
	}
	must(t, json.Unmarshal(want, &document))
	var entries []string
	for path, methods := range document.Paths {
		for method, op := range methods {
			entries = append(entries, op.OperationID+" "+strings.ToUpper(method)+" "+path)
		}
	}
	checkList(t, "operations", entries)
}

// TestDescriptionFitsEveryValue validates each route's types with everything below some depth left
// empty or nil, so that no rare answer of a node can fail an end-to-end test.
func TestDescriptionFitsEveryValue(t *testing.T) {
	if *update {
		t.Skip("the description is being rewritten")
	}
	for _, r := range newServer(t).Routes() {
		if r.Response.Type == nil && r.Response.MediaType != "" {
			continue
		}
		for depth := range 8 {
			if err := apicheck.Exchange(sampleExchange(t, r, depth)); err != nil {
				t.Errorf("%s, empty from depth %d: %v", r.Pattern, depth, err)
			}
		}
	}
}

var pathParameter = regexp.MustCompile(`\{\w+\}`)

func sampleExchange(t *testing.T, r server.Route, depth int) *openapi.Exchange {
	encode := func(of reflect.Type, depth int) json.RawMessage {
		v := reflect.New(of).Elem()
		v.Set(sampleOf(of))
		clearFrom(v, depth)
		data, err := json.Marshal(v.Interface())
		must(t, err)
		return data
	}
	e := &openapi.Exchange{Status: http.StatusNoContent, MediaType: r.Response.MediaType}
	e.Method, e.URL, _ = strings.Cut(pathParameter.ReplaceAllString(r.Pattern, "1")+"?", " ")
	for _, in := range r.Inputs {
		if in.In == server.InQuery {
			e.URL += "&" + in.Name + "=1"
		} else if in.In == server.InBody && in.Type.Kind() != reflect.Interface {
			e.Request = encode(in.Type, depth)
		}
	}
	if r.HasPages() {
		depth = cmp.Or(depth, 1) // the server sends a nil list as an empty one
	}
	if r.Response.Type != nil {
		e.Status, e.Response = http.StatusOK, encode(r.Response.Type, depth)
	}
	return e
}

// clearFrom sets the parts of v at the given depth to their zero values.
func clearFrom(v reflect.Value, depth int) {
	switch {
	case !v.CanSet():
	case depth == 0:
		v.SetZero()
	case v.Kind() == reflect.Pointer:
		clearFrom(v.Elem(), depth-1)
	case v.Kind() == reflect.Slice && v.Type() != reflect.TypeFor[json.RawMessage]():
		clearFrom(v.Index(0), depth-1)
	case v.Kind() == reflect.Struct:
		for _, field := range v.Fields() {
			clearFrom(field, depth-1)
		}
	}
}
