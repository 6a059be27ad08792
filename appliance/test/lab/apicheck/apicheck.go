// Package apicheck checks what server.Recorded has written against the API's description. Values
// are validated as JSON Schema 2020-12, the dialect of OpenAPI 3.1, by santhosh-tekuri/jsonschema.
//
// Every response must be as described, and may have no further fields. A request must be as
// described unless the node refused it, so tests are free to send bad input.
package apicheck

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/control/openapi"
)

const (
	maxLine     = 128 << 20
	maxFindings = 10
)

// File checks a recording and returns the number of its exchanges. A missing file has none.
func File(path string) (n int, err error) {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	defer func() { _ = f.Close() }()
	var findings []error
	lines := bufio.NewScanner(f)
	lines.Buffer(nil, maxLine)
	for len(findings) < maxFindings && lines.Scan() {
		var e openapi.Exchange
		if json.Unmarshal(lines.Bytes(), &e) != nil {
			continue // cut off by a kill or a full disk
		}
		n++
		if err := Exchange(&e); err != nil {
			findings = append(findings, fmt.Errorf("%w\n  in %.600s", err, lines.Bytes()))
		}
	}
	return n, errors.Join(append(findings, lines.Err())...)
}

// Exchange checks one request and its response.
func Exchange(e *openapi.Exchange) error {
	d, err := description()
	if err != nil {
		return err
	}
	if e.Status >= http.StatusBadRequest {
		return checkResponse(d.at("components", "responses", "Refusal"), e)
	}
	u, err := url.ParseRequestURI(e.URL)
	if err != nil || e.Status >= http.StatusMultipleChoices { // package http redirects unclean paths
		return err
	}
	_, pattern := d.mux.Handler(&http.Request{Method: e.Method, URL: u})
	method, path, _ := strings.Cut(pattern, " ")
	op := d.at("paths", path, strings.ToLower(method))
	response := op.at("responses", strconv.Itoa(e.Status))
	if response.value == nil {
		return fmt.Errorf("status %d of %s %s is not described", e.Status, e.Method, u.Path)
	}
	if e.Status == http.StatusAccepted && e.Header[api.PreferHeader] == "" {
		return errors.New("a job was not asked for")
	}
	return errors.Join(checkParameters(op, path, u, e.Header), checkBody(op, e.Request), checkResponse(response, e))
}

func checkResponse(response documentPart, e *openapi.Exchange) error {
	media := response.at("content", e.MediaType)
	switch {
	case e.NotJSON:
		return errors.New("the response is not JSON")
	case media.value == nil && (e.MediaType != "" || response.at("content").value != nil):
		return fmt.Errorf("the response's media type %q is not described", e.MediaType)
	case e.Response == nil && e.MediaType != "application/json":
		return nil
	}
	return media.at("schema").validate("response", e.Response)
}

func checkBody(op documentPart, body []byte) error {
	schema := op.at("requestBody", "content", "application/json", "schema")
	if schema.value == nil {
		return nil
	}
	return schema.validate("request", body)
}

func checkParameters(op documentPart, template string, u *url.URL, header map[string]string) error {
	query, segments := u.Query(), strings.Split(u.EscapedPath(), "/")
	var errs []error
	for _, p := range op.at("parameters").items() {
		name, text := fmt.Sprint(p.at("name").value), ""
		switch p.at("in").value {
		case "query":
			text = query.Get(name)
			query.Del(name)
		case "path":
			text, _ = url.PathUnescape(segments[slices.Index(strings.Split(template, "/"), "{"+name+"}")])
		case "header":
			text = header[name]
		}
		if schema := p.at("schema"); text != "" {
			errs = append(errs, schema.validate(name, parameterJSON(schema, text)))
		} else if p.at("required").value != nil {
			errs = append(errs, fmt.Errorf("parameter %s is missing", name))
		}
	}
	if len(query) > 0 {
		errs = append(errs, fmt.Errorf("parameters %q are not described", slices.Sorted(maps.Keys(query))))
	}
	return errors.Join(errs...)
}

// parameterJSON returns a parameter's text as a JSON value of the schema's type.
func parameterJSON(schema documentPart, text string) []byte {
	kind := schema.at("type").value
	if b, err := strconv.ParseBool(text); err == nil && kind == "boolean" {
		return strconv.AppendBool(nil, b)
	}
	if n, err := strconv.ParseInt(text, 10, 64); err == nil && kind == "integer" {
		return strconv.AppendInt(nil, n, 10)
	}
	quoted, _ := json.Marshal(text) // a string is always encoded
	return quoted
}
