package apicheck

import (
	"bytes"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync"

	"github.com/santhosh-tekuri/jsonschema/v6"

	"lunar/appliance/control/openapi"
)

const documentURL = "file:///openapi.json"

// apiDocument is the parsed description. Each of its schemas is compiled once, when it is needed.
type apiDocument struct {
	root any
	mux  *http.ServeMux // has the pattern of each operation

	mu       sync.Mutex // guards compiler
	compiler *jsonschema.Compiler
}

var description = sync.OnceValues(func() (*apiDocument, error) {
	root, err := jsonschema.UnmarshalJSON(strings.NewReader(openapi.JSON))
	if err != nil {
		return nil, err
	}
	d := &apiDocument{root: root, mux: http.NewServeMux(), compiler: jsonschema.NewCompiler()}
	for path := range d.at("paths").fields() {
		for method := range d.at("paths", path).fields() {
			d.mux.Handle(strings.ToUpper(method)+" "+path, http.NotFoundHandler())
		}
	}
	// Clients must accept the fields of later releases, but this release has to describe its own.
	for name := range d.at("components", "schemas").fields() {
		d.at("components", "schemas", name).fields()["additionalProperties"] = false
	}
	d.compiler.DefaultDraft(jsonschema.Draft2020)
	d.compiler.AssertFormat()
	return d, d.compiler.AddResource(documentURL, root)
})

// documentPart is a value in the description, or nil, and its JSON pointer.
type documentPart struct {
	document *apiDocument
	pointer  string
	value    any
}

func (d *apiDocument) at(keys ...string) documentPart {
	return documentPart{d, "#", d.root}.at(keys...)
}

// at descends through objects, and follows references.
func (p documentPart) at(keys ...string) documentPart {
	for _, key := range keys {
		p = p.child(key, p.fields()[key])
	}
	return p
}

func (p documentPart) child(key string, value any) documentPart {
	p.pointer, p.value = p.pointer+"/"+url.PathEscape(strings.ReplaceAll(key, "/", "~1")), value
	if target, ok := p.fields()["$ref"].(string); ok {
		return p.document.at(strings.Split(target, "/")[1:]...)
	}
	return p
}

func (p documentPart) fields() map[string]any {
	fields, _ := p.value.(map[string]any)
	return fields
}

func (p documentPart) items() (out []documentPart) {
	items, _ := p.value.([]any)
	for i, item := range items {
		out = append(out, p.child(strconv.Itoa(i), item))
	}
	return out
}

// validate checks a JSON value against p, which is a schema.
func (p documentPart) validate(what string, data []byte) error {
	p.document.mu.Lock()
	schema, err := p.document.compiler.Compile(documentURL + p.pointer)
	p.document.mu.Unlock()
	if err != nil {
		return err
	}
	value, err := jsonschema.UnmarshalJSON(bytes.NewReader(data))
	if err == nil {
		err = schema.Validate(value)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	return nil
}
