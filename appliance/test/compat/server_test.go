package compat

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/control/server"
	"lunar/appliance/control/server/servertest"
	"lunar/appliance/internal/metrics"
)

// newServer returns a server with all routes, and with a value for every metric.
func newServer(t *testing.T) *server.Server {
	return servertest.New(t, server.Options{Stats: sample[metrics.Stats]})
}

func sample[T any]() T { return sampleOf(reflect.TypeFor[T]()).Interface().(T) }

// sampleOf returns a value in which no exported field is empty. Slices and maps have one element.
func sampleOf(t reflect.Type) reflect.Value {
	for _, special := range []any{time.Unix(1e9, 0), api.Pass, json.RawMessage("{}")} {
		if t == reflect.TypeOf(special) {
			return reflect.ValueOf(special)
		}
	}
	v := reflect.New(t).Elem()
	switch t.Kind() {
	case reflect.Struct:
		for f, field := range v.Fields() {
			if f.IsExported() {
				field.Set(sampleOf(f.Type))
			}
		}
	case reflect.Pointer:
		v.Set(reflect.New(t.Elem()))
		v.Elem().Set(sampleOf(t.Elem()))
	case reflect.Slice:
		v.Set(reflect.Append(v, sampleOf(t.Elem())))
	case reflect.Array:
		v.Index(0).Set(sampleOf(t.Elem()))
	case reflect.Map:
		v.Set(reflect.MakeMap(t))
		v.SetMapIndex(sampleOf(t.Key()), sampleOf(t.Elem()))
	case reflect.String:
		v.SetString("x")
	case reflect.Bool:
		v.SetBool(true)
	default:
		v.Set(reflect.ValueOf(1).Convert(t))
	}
	return v
}

// TestRoutes lists each route with its inputs and its response. The fields of the named types are
// in the list of package api.
func TestRoutes(t *testing.T) {
	var entries []string
	for _, r := range newServer(t).Routes() {
		entries = append(entries, r.Pattern)
		if r.Response.Type != nil {
			entries = append(entries, fmt.Sprint(r.Pattern, " returns ", r.Response.MediaType, " ", r.Response.Type))
		}
		unread := r.Pattern
		for _, in := range r.Inputs {
			if in.In != server.InPath {
				entries = append(entries, fmt.Sprint(r.Pattern, " takes ", cmp.Or(in.Name, "body"), " ", in.Type))
				continue
			}
			before, after, found := strings.Cut(unread, "{"+in.Name+"}")
			if !found {
				t.Errorf("%s reads {%s}, which it lacks", r.Pattern, in.Name)
			}
			unread = before + after
		}
		if strings.Contains(unread, "{") {
			t.Errorf("%s ignores a part of its path", r.Pattern)
		}
	}
	checkList(t, "routes", entries)
}

var (
	metricType   = regexp.MustCompile(`(?m)^# TYPE (lunar_\w+ \w+)$`)
	metricSeries = regexp.MustCompile(`(?m)^(lunar_\w+)\{(.*)\}`)
	metricLabel  = regexp.MustCompile(`(\w+)="`)
)

// TestMetrics reads names, types and labels from a scrape, so any package may declare a metric.
func TestMetrics(t *testing.T) {
	s, scrape := newServer(t), httptest.NewRecorder()
	// The histogram of API calls appears with the first call.
	s.Handler().ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/v1/version", nil))
	s.Metrics().ServeHTTP(scrape, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	var entries []string
	for _, m := range metricType.FindAllStringSubmatch(scrape.Body.String(), -1) {
		entries = append(entries, m[1])
	}
	for _, m := range metricSeries.FindAllStringSubmatch(scrape.Body.String(), -1) {
		for _, label := range metricLabel.FindAllStringSubmatch(m[2], -1) {
			entries = append(entries, m[1]+" label "+label[1])
		}
	}
	checkList(t, "metrics", entries)
}
