package server

import (
	"encoding/json"
	"io"
	"reflect"
	"runtime"
	"strings"
)

func descriptionRoute(pattern, description string) Route {
	return newRoute(pattern, jsonValue[json.RawMessage](), nil, func(x *routeCall) error {
		x.w.Header().Set("Content-Type", mediaJSON)
		_, err := io.WriteString(x.w, description)
		return err
	})
}

// calling sets Name if method is a method value. The names of closures depend on the compiler.
func (rt Route) calling(method any) Route {
	if name, ok := strings.CutSuffix(runtime.FuncForPC(reflect.ValueOf(method).Pointer()).Name(), "-fm"); ok {
		rt.Name = name[strings.LastIndexByte(name, '.')+1:]
	}
	return rt
}
