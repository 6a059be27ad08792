package describe

import (
	"cmp"
	"encoding"
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"time"
)

// schemaSet turns Go types into JSON schemas that accept all that package json makes of them.
type schemaSet struct {
	comments *goComments
	named    jsonObject
	answers  map[reflect.Type]bool // the structs that occur in responses
	errs     []error
}

// direction says whether a schema is for what a node sends or for what it accepts.
type direction bool

const (
	inResponse direction = false
	inRequest  direction = true
)

var (
	durationType = reflect.TypeFor[time.Duration]()
	rawType      = reflect.TypeFor[json.RawMessage]()
)

// of returns the schema of t's values other than nil. All responses must precede the requests.
func (s *schemaSet) of(t reflect.Type, dir direction) jsonObject {
	switch {
	case t.Kind() == reflect.Pointer:
		return s.of(t.Elem(), dir)
	case t == reflect.TypeFor[time.Time]():
		return jsonObject{"type": "string", "format": "date-time"}
	case t == rawType || t.Kind() == reflect.Interface:
		return jsonObject{}
	case reflect.PointerTo(t).Implements(reflect.TypeFor[json.Marshaler]()):
		s.errs = append(s.errs, fmt.Errorf("%v has its own MarshalJSON, whose output is not known", t))
	case reflect.PointerTo(t).Implements(reflect.TypeFor[encoding.TextMarshaler]()):
		return jsonObject{"type": "string"}
	}
	switch t.Kind() {
	case reflect.Struct:
		return s.ofStruct(t, dir)
	case reflect.Map:
		return jsonObject{"type": "object", "additionalProperties": s.orNull(t.Elem(), dir)}
	case reflect.Array:
		return jsonObject{"type": "array", "items": s.orNull(t.Elem(), dir), "minItems": t.Len(), "maxItems": t.Len()}
	case reflect.Slice:
		if t.Elem().Kind() == reflect.Uint8 {
			return jsonObject{"type": "string", "contentEncoding": "base64"}
		}
		return jsonObject{"type": "array", "items": s.orNull(t.Elem(), dir)}
	}
	return s.ofScalar(t)
}

func (s *schemaSet) ofScalar(t reflect.Type) jsonObject {
	switch v := reflect.Zero(t); {
	case t.Kind() == reflect.String:
		return s.ofString(t)
	case t.Kind() == reflect.Bool:
		return jsonObject{"type": "boolean"}
	case v.CanFloat():
		return jsonObject{"type": "number", "format": "double"}
	case v.CanInt():
		return jsonObject{"type": "integer", "format": "int64"}
	case v.CanUint() && t.Bits() < 64:
		return jsonObject{"type": "integer", "format": "int64", "minimum": 0, "maximum": 1<<t.Bits() - 1}
	case v.CanUint():
		return jsonObject{"type": "integer", "format": "uint64", "minimum": 0}
	}
	s.errs = append(s.errs, fmt.Errorf("%v has no form in JSON", t))
	return jsonObject{}
}

// ofString lists a type's constants in words. An enum would make clients refuse later values.
func (s *schemaSet) ofString(t reflect.Type) jsonObject {
	values := s.comments.values[t.Name()]
	if len(values) == 0 {
		return jsonObject{"type": "string"}
	}
	lines := []string{s.comments.sentence(t.Name(), nil) + " Later releases may add values.\n"}
	for _, v := range values {
		lines = append(lines, strings.TrimSuffix("- `"+v.value+"`: "+v.doc, ": "))
	}
	s.named[t.Name()] = jsonObject{"type": "string", "description": strings.Join(lines, "\n")}
	return reference("schemas", t.Name())
}

// orNull is like of, but includes null if t has a nil.
func (s *schemaSet) orNull(t reflect.Type, dir direction) jsonObject {
	out := s.of(t, dir)
	switch kind := t.Kind(); {
	case kind != reflect.Pointer && kind != reflect.Slice && kind != reflect.Map || len(out) == 0:
	case out["type"] != nil:
		out["type"] = []any{out["type"], "null"}
	default:
		return jsonObject{"anyOf": []any{out, jsonObject{"type": "null"}}}
	}
	return out
}

// ofStruct gives a type that goes both ways a second schema, in which no field is required.
func (s *schemaSet) ofStruct(t reflect.Type, dir direction) jsonObject {
	name, bothWays := t.Name(), dir == inRequest && s.answers[t]
	if name == "" {
		s.errs = append(s.errs, fmt.Errorf("%v needs a name", t))
	}
	if bothWays {
		name += "Input"
	}
	if s.named[name] != nil {
		return reference("schemas", name)
	}
	s.answers[t] = s.answers[t] || dir == inResponse
	fields, names, properties := s.fieldsOf(t), map[string]string{}, jsonObject{}
	for _, f := range fields {
		names[f.Name] = f.name
	}
	out := jsonObject{"type": "object", "description": s.comments.sentence(t.Name(), names), "properties": properties}
	s.named[name] = out
	var required []string
	for _, f := range fields {
		if properties[f.name] != nil {
			s.errs = append(s.errs, fmt.Errorf("%v has two fields named %s", t, f.name))
		}
		properties[f.name] = s.ofField(f, dir, names)
		if !f.optional && !bothWays && (dir == inResponse || f.Type.Kind() != reflect.Bool) {
			required = append(required, f.name)
		}
	}
	if required != nil {
		out["required"] = required
	}
	if dir == inRequest {
		out["additionalProperties"] = false
	}
	return reference("schemas", name)
}

func (s *schemaSet) ofField(f jsonField, dir direction, names map[string]string) jsonObject {
	out := s.orNull(f.Type, dir)
	if f.optional && dir == inResponse {
		out = s.of(f.Type, dir)
	}
	text := s.comments.reword(f.doc, names)
	if f.Type == durationType || strings.HasSuffix(f.Name, "NS") {
		text = strings.TrimSuffix("nanoseconds; "+text, "; ")
	}
	if text = cmp.Or(text, commonFields[f.name]); text != "" {
		out["description"] = text
	}
	return out
}

// jsonField is a field as package json sees it.
type jsonField struct {
	reflect.StructField
	name, doc string
	optional  bool
}

func (s *schemaSet) fieldsOf(t reflect.Type) (out []jsonField) {
	for f := range t.Fields() {
		name, options, _ := strings.Cut(f.Tag.Get("json"), ",")
		embedded := f.Anonymous && name == ""
		switch {
		case embedded && f.Type.Kind() == reflect.Struct:
			out = append(out, s.fieldsOf(f.Type)...)
		case !f.IsExported() || name == "-":
		case embedded || strings.Contains(options, "string"):
			s.errs = append(s.errs, fmt.Errorf("%v.%s: embed only structs, and quote no numbers", t, f.Name))
		default:
			out = append(out, jsonField{f, cmp.Or(name, f.Name), s.comments.docs[t.Name()+"."+f.Name], strings.Contains(options, "omit")})
		}
	}
	return out
}
