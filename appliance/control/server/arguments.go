package server

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"time"
	"unicode/utf8"

	"lunar/appliance/api"
)

// argument is the source of one argument of a service's method.
type argument[T any] struct {
	inputs []Input // the parts of the request that parse reads
	parse  func(*routeCall) (T, error)
}

func newArgument[T any](parse func(*routeCall) (T, error), inputs ...Input) argument[T] {
	return argument[T]{inputs, parse}
}

func input[T any](in Location, name string) Input { return Input{in, name, reflect.TypeFor[T]()} }

// read returns the argument's value. It leaves the request's first error in x.err.
func (a argument[T]) read(x *routeCall) (value T) {
	if x.err == nil {
		value, x.err = a.parse(x)
	}
	return value
}

func pathValue(name string) argument[string] {
	return newArgument(func(x *routeCall) (string, error) { return x.r.PathValue(name), nil }, input[string](InPath, name))
}

func queryValue(name string) argument[string] {
	return newArgument(func(x *routeCall) (string, error) { return x.r.FormValue(name), nil }, input[string](InQuery, name))
}

// queryBool reads a parameter that defaults to false.
func queryBool(name string) argument[bool] {
	return newArgument(func(x *routeCall) (bool, error) {
		text := x.r.FormValue(name)
		v, err := strconv.ParseBool(cmp.Or(text, "false"))
		if err != nil {
			return false, api.Errorf(api.Invalid, "%s=%q is neither true nor false", name, text)
		}
		return v, nil
	}, input[bool](InQuery, name))
}

// body reads a JSON body.
func body[In any]() argument[In] { return bodyField(func(in In) In { return in }) }

// bodyField reads a JSON body and selects a part of it.
func bodyField[In, T any](field func(In) T) argument[T] {
	return newArgument(func(x *routeCall) (T, error) {
		in, err := decode[In](x.w, x.r)
		return field(in), err
	}, input[In](InBody, ""))
}

func decode[In any](w http.ResponseWriter, r *http.Request) (in In, err error) {
	var read bytes.Buffer
	dec := json.NewDecoder(io.TeeReader(http.MaxBytesReader(w, r.Body, api.MaxBody), &read))
	dec.DisallowUnknownFields()
	if err := dec.Decode(&in); err != nil {
		return in, api.Errorf(api.Invalid, "the request's body cannot be read: %v", err).
			WithHint("check that lunarctl and lunard are the same version")
	}
	if _, err := dec.Token(); !errors.Is(err, io.EOF) {
		return in, api.Errorf(api.Invalid, "the request's body has extra data after its JSON value")
	}
	if !utf8.Valid(read.Bytes()) || hasHalfCharacter(read.Bytes()) {
		return in, api.Errorf(api.Invalid, "the request's body has text that is not UTF-8, which would be changed").
			WithHint("convert it: iconv -f WINDOWS-1252 -t UTF-8")
	}
	return in, nil
}

// jsonEscape matches an escape of JSON. Its group is a surrogate without its other half.
var jsonEscape = regexp.MustCompile(`(?i)\\(?:ud[89ab]..\\ud[c-f]..|(ud[89a-f]..)|.)`)

// hasHalfCharacter reports whether JSON has an escape that the decoder replaces.
func hasHalfCharacter(data []byte) bool {
	return slices.ContainsFunc(jsonEscape.FindAllSubmatch(data, -1), func(m [][]byte) bool { return m[1] != nil })
}

// Arguments with a parser of their own.
var (
	rawBody = newArgument(func(x *routeCall) (io.Reader, error) { return x.r.Body, nil }, input[io.Reader](InBody, ""))

	lunArg = newArgument(parseLUN, input[uint16](InPath, "lun"))

	topArg = newArgument(func(x *routeCall) (api.TopQuery, error) { return api.ParseTopQuery(x.r.URL.Query()) },
		input[time.Duration](InQuery, "window"), input[int](InQuery, "limit"), input[api.TopOrder](InQuery, "order"))

	traceArg = newArgument(func(x *routeCall) (api.TraceQuery, error) { return api.ParseTraceQuery(x.r.URL.Query()) },
		input[string](InQuery, "volume"), input[string](InQuery, "target"), input[uint16](InQuery, "lun"),
		input[int](InQuery, "slowest"), input[int](InQuery, "limit"),
		input[time.Duration](InQuery, "interval"), input[time.Duration](InQuery, "for"))

	uploadArg = newArgument(parseUpload, input[string](InPath, "volume"), input[string](InPath, "path"),
		input[int64](InQuery, "size"), input[string](InQuery, "file"), input[string](InQuery, "dry-run"),
		input[string](InQuery, "format"), input[string](InQuery, "several"))
)

func parseLUN(x *routeCall) (uint16, error) {
	lun, err := strconv.ParseUint(x.r.PathValue("lun"), 10, 16)
	if err != nil {
		return 0, api.Errorf(api.Invalid, "%q is not a LUN", x.r.PathValue("lun"))
	}
	return uint16(lun), nil
}

func parseUpload(x *routeCall) (api.Upload, error) {
	query := x.r.URL.Query() // FormValue might read the body
	size, err := strconv.ParseInt(query.Get("size"), 10, 64)
	if err != nil {
		return api.Upload{}, api.Errorf(api.Invalid, "size=%q is not a valid number of bytes", query.Get("size"))
	}
	format := query.Get("format")
	if format != "" && format != "raw" {
		return api.Upload{}, api.Errorf(api.Invalid,
			"format=%q: use raw, or omit it to detect the format from the content", format)
	}
	return api.Upload{
		Image: x.r.PathValue("volume") + "/" + x.r.PathValue("path"),
		File:  query.Get("file"), Size: size, DryRun: query.Has("dry-run"), Raw: format == "raw",
		Several: query.Has("several"),
	}, nil
}
