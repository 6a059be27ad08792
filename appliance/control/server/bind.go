package server

import (
	"context"
	"net/http"
	"reflect"
	"slices"
)

// This file binds a service's method to a route. There are three kinds of method: a value method
// returns a result, which is sent as JSON; an action returns only an error; a stream method passes
// results to a callback, and each is sent at once as a line of JSON. Go has no variadic type
// parameters, so each kind has a function per number of arguments.

const (
	mediaJSON      = "application/json"
	mediaJSONLines = "application/x-ndjson"
	mediaBinary    = "application/octet-stream"
)

// routeCall is one request and its response.
type routeCall struct {
	w   http.ResponseWriter
	r   *http.Request
	err error // the first argument that was invalid; the service is not called then

	paged  bool // the route HasPages
	filter resultFilter
	lists  *keptLists // needed if paged

	attached func() map[string]bool // returns the initiator names that viewers must not see; may be nil
}

func (x *routeCall) sendLine(v any) error {
	if err := encode(x.w, v); err != nil {
		return err
	}
	return http.NewResponseController(x.w).Flush()
}

func serveValue[Out any](x *routeCall, call func() (Out, error)) error {
	if x.err != nil {
		return x.err
	}
	visible := func() (Out, error) {
		out, err := call()
		out, _ = restrict(x, out)
		return out, err
	}
	if x.paged {
		return servePage(x, visible)
	}
	out, err := visible()
	if err != nil {
		return err
	}
	return reply(x.w, out)
}

func serveAction(x *routeCall, call func() error) error {
	if x.err != nil {
		return x.err
	}
	if err := call(); err != nil {
		return err
	}
	x.w.WriteHeader(http.StatusNoContent)
	return nil
}

func serveStream[Out any](x *routeCall, call func(send func(Out) error) error) error {
	if x.err != nil {
		return x.err
	}
	x.w.Header().Set("Content-Type", mediaJSONLines)
	forbidBuffering(x.w.Header())
	return call(func(line Out) error {
		if line, ok := restrict(x, line); ok {
			return x.sendLine(line)
		}
		return nil
	})
}

func jsonValue[Out any]() Response { return Response{mediaJSON, reflect.TypeFor[Out]()} }

func jsonLines[Out any]() Response { return Response{mediaJSONLines, reflect.TypeFor[Out]()} }

func newRoute(pattern string, response Response, inputs []Input, serve func(*routeCall) error) Route {
	return Route{Pattern: pattern, Inputs: inputs, Response: response, serve: serve}
}

func value0[Out any](pattern string, method func(context.Context) (Out, error)) Route {
	return newRoute(pattern, jsonValue[Out](), nil, func(x *routeCall) error {
		return serveValue(x, func() (Out, error) { return method(x.r.Context()) })
	}).calling(&method)
}

func value1[A, Out any](pattern string, method func(context.Context, A) (Out, error), a argument[A]) Route {
	return newRoute(pattern, jsonValue[Out](), a.inputs, func(x *routeCall) error {
		a := a.read(x)
		return serveValue(x, func() (Out, error) { return method(x.r.Context(), a) })
	}).calling(&method)
}

func value2[A, B, Out any](pattern string, method func(context.Context, A, B) (Out, error),
	a argument[A], b argument[B],
) Route {
	return newRoute(pattern, jsonValue[Out](), slices.Concat(a.inputs, b.inputs), func(x *routeCall) error {
		a, b := a.read(x), b.read(x)
		return serveValue(x, func() (Out, error) { return method(x.r.Context(), a, b) })
	}).calling(&method)
}

func value3[A, B, C, Out any](pattern string, method func(context.Context, A, B, C) (Out, error),
	a argument[A], b argument[B], c argument[C],
) Route {
	return newRoute(pattern, jsonValue[Out](), slices.Concat(a.inputs, b.inputs, c.inputs), func(x *routeCall) error {
		a, b, c := a.read(x), b.read(x), c.read(x)
		return serveValue(x, func() (Out, error) { return method(x.r.Context(), a, b, c) })
	}).calling(&method)
}

func value4[A, B, C, D, Out any](pattern string, method func(context.Context, A, B, C, D) (Out, error),
	a argument[A], b argument[B], c argument[C], d argument[D],
) Route {
	return newRoute(pattern, jsonValue[Out](), slices.Concat(a.inputs, b.inputs, c.inputs, d.inputs), func(x *routeCall) error {
		a, b, c, d := a.read(x), b.read(x), c.read(x), d.read(x)
		return serveValue(x, func() (Out, error) { return method(x.r.Context(), a, b, c, d) })
	}).calling(&method)
}

func action1[A any](pattern string, method func(context.Context, A) error, a argument[A]) Route {
	return newRoute(pattern, Response{}, a.inputs, func(x *routeCall) error {
		a := a.read(x)
		return serveAction(x, func() error { return method(x.r.Context(), a) })
	}).calling(&method)
}

func action2[A, B any](pattern string, method func(context.Context, A, B) error,
	a argument[A], b argument[B],
) Route {
	return newRoute(pattern, Response{}, slices.Concat(a.inputs, b.inputs), func(x *routeCall) error {
		a, b := a.read(x), b.read(x)
		return serveAction(x, func() error { return method(x.r.Context(), a, b) })
	}).calling(&method)
}

func action3[A, B, C any](pattern string, method func(context.Context, A, B, C) error,
	a argument[A], b argument[B], c argument[C],
) Route {
	return newRoute(pattern, Response{}, slices.Concat(a.inputs, b.inputs, c.inputs), func(x *routeCall) error {
		a, b, c := a.read(x), b.read(x), c.read(x)
		return serveAction(x, func() error { return method(x.r.Context(), a, b, c) })
	}).calling(&method)
}

func action4[A, B, C, D any](pattern string, method func(context.Context, A, B, C, D) error,
	a argument[A], b argument[B], c argument[C], d argument[D],
) Route {
	return newRoute(pattern, Response{}, slices.Concat(a.inputs, b.inputs, c.inputs, d.inputs), func(x *routeCall) error {
		a, b, c, d := a.read(x), b.read(x), c.read(x), d.read(x)
		return serveAction(x, func() error { return method(x.r.Context(), a, b, c, d) })
	}).calling(&method)
}

func stream1[A, Out any](pattern string, method func(context.Context, A, func(Out) error) error, a argument[A]) Route {
	return newRoute(pattern, jsonLines[Out](), a.inputs, func(x *routeCall) error {
		a := a.read(x)
		return serveStream(x, func(send func(Out) error) error { return method(x.r.Context(), a, send) })
	}).calling(&method)
}

func stream2[A, B, Out any](pattern string, method func(context.Context, A, B, func(Out) error) error,
	a argument[A], b argument[B],
) Route {
	return newRoute(pattern, jsonLines[Out](), slices.Concat(a.inputs, b.inputs), func(x *routeCall) error {
		a, b := a.read(x), b.read(x)
		return serveStream(x, func(send func(Out) error) error { return method(x.r.Context(), a, b, send) })
	}).calling(&method)
}
