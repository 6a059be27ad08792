package server

import (
	"encoding/json"
	"io"
	"reflect"
	"runtime"
	"strings"

	"lunar/appliance/control/openapi"
)

func descriptionRoute(pattern string) Route {
	return newRoute(pattern, jsonValue[json.RawMessage](), nil, func(x *routeCall) error {
		x.w.Header().Set("Content-Type", mediaJSON)
		_, err := io.WriteString(x.w, openapi.JSON)
		return err
	})
}

// calling notes the function to which method points, and sets Name if that is a method value.
// The names of closures depend on the compiler.
func (rt Route) calling(method any) Route {
	rt.method = method
	function := runtime.FuncForPC(reflect.ValueOf(method).Elem().Pointer())
	if name, ok := strings.CutSuffix(function.Name(), "-fm"); ok {
		rt.Name = name[strings.LastIndexByte(name, '.')+1:]
	}
	return rt
}
