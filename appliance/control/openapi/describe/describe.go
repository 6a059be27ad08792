// Package describe makes the OpenAPI description from the server's table of routes, its table of
// roles, and the types and comments of package api. No shipped program links it.
//
// An operation takes its ID from the service's method, and its summary from the method of
// api.Client with that name. texts.go has the rest.
package describe

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"reflect"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/control/server"
)

type jsonObject = map[string]any

const (
	mediaJSON      = "application/json"
	mediaJSONLines = "application/x-ndjson"
	mediaBinary    = "application/octet-stream"
)

// Document returns the description of routes. apiDir is the folder of package api.
func Document(routes []server.Route, apiDir string) ([]byte, error) {
	comments, err := readComments(apiDir)
	if err != nil {
		return nil, err
	}
	s := &schemaSet{comments: comments, named: jsonObject{}, answers: map[reflect.Type]bool{}}
	components, responses := s.components(), map[string]jsonObject{}
	for _, rt := range routes {
		responses[rt.Pattern] = s.responses(rt)
	}
	paths, ids := map[string]jsonObject{}, map[any]string{}
	for _, rt := range routes {
		method, path, _ := strings.Cut(rt.Pattern, " ")
		if paths[path] == nil {
			paths[path] = jsonObject{}
		}
		op := s.operation(rt)
		op["responses"], paths[path][strings.ToLower(method)] = responses[rt.Pattern], op
		if other, ok := ids[op["operationId"]]; ok {
			s.errs = append(s.errs, fmt.Errorf("%s has the ID of %s: add it to operationTexts", rt.Pattern, other))
		}
		ids[op["operationId"]] = rt.Pattern
	}
	out, err := json.MarshalIndent(jsonObject{
		"openapi":  "3.1.0",
		"info":     jsonObject{"title": "Lunar", "version": "1", "description": introduction},
		"security": []jsonObject{{"token": []string{}}},
		"paths":    paths, "components": components,
	}, "", "\t")
	return append(out, '\n'), errors.Join(append(s.errs, err)...)
}

func reference(kind, name string) jsonObject {
	return jsonObject{"$ref": "#/components/" + kind + "/" + name}
}

func content(mediaType string, schema jsonObject) jsonObject {
	return jsonObject{mediaType: jsonObject{"schema": schema}}
}

func header(text string) jsonObject {
	return jsonObject{"description": text, "schema": jsonObject{"type": "string"}}
}

func parameter(in, name, text string, schema jsonObject) jsonObject {
	return jsonObject{"in": in, "name": name, "description": text, "schema": schema}
}

func binarySchema() jsonObject { return jsonObject{"type": "string", "format": "binary"} }

// components returns what the conventions add to the operations.
func (s *schemaSet) components() jsonObject {
	text := jsonObject{"type": "string"}
	return jsonObject{
		"schemas": s.named,
		"securitySchemes": jsonObject{"token": jsonObject{
			"type": "http", "scheme": "bearer", "description": "From `lunarctl token create`. The unix socket needs none.",
		}},
		"parameters": jsonObject{
			"IdempotencyKey": parameter("header", api.IdempotencyHeader,
				"a retry with this key returns the first response, on any node",
				jsonObject{"type": "string", "minLength": 1, "maxLength": api.MaxIdempotencyKey}),
			"Prefer": parameter("header", api.PreferHeader, "`respond-async`: respond immediately, with a job", text),
			"PageLimit": parameter("query", "limit", "items on a page; default: the whole list",
				jsonObject{"type": "integer", "minimum": 1, "maximum": api.MaxPage}),
			"PageAfter": parameter("query", "after", "from the Link header of the previous page", text),
			"PageList": parameter("query", "list", "from the same header; it saves the node from rebuilding the list",
				text),
		},
		"headers": jsonObject{
			"Link":     header(`The next page, as rel="next". The last page has none.`),
			"Replayed": header("`true` if this is the answer to an earlier request with the same key."),
		},
		"responses": jsonObject{
			"Refusal": jsonObject{
				"description": "A refusal or a failure.",
				"headers":     jsonObject{"Retry-After": header("With status 429: the seconds to wait.")},
				"content":     content(mediaJSON, s.of(reflect.TypeFor[api.Error](), inResponse)),
			},
			"Accepted": jsonObject{
				"description": "The operation continues as a job.",
				"headers":     jsonObject{"Location": header("The path of the job.")},
				"content":     content(mediaJSON, s.of(reflect.TypeFor[api.JobDetail](), inResponse)),
			},
		},
	}
}

func (s *schemaSet) operation(rt server.Route) jsonObject {
	given, access := operationTexts[rt.Pattern], rt.Access()
	id := cmp.Or(given.id, operationID(rt))
	summary, more, _ := strings.Cut(cmp.Or(given.text, s.comments.sentence("Client."+rt.Name, nil)), ". ")
	if id == "" || summary == "" {
		s.errs = append(s.errs, fmt.Errorf("%s has no namesake in api.Client: add it to operationTexts", rt.Pattern))
	}
	if access.Role == "" {
		s.errs = append(s.errs, fmt.Errorf("%s names no role for tokens", rt.Pattern))
	}
	noun := strings.Split(rt.Pattern, "/")[2]
	op := jsonObject{
		"operationId": id, "tags": []string{cmp.Or(tagOfNoun[noun], noun)},
		"summary": strings.TrimSuffix(summary, "."), "description": strings.TrimSpace(more + "\n\n" + accessText(access)),
		"x-lunar-role": access.Role, "x-lunar-volume-tokens": access.VolumeTokens,
	}
	if access.Role == "socket" {
		op["security"] = []jsonObject{}
	}
	s.addInputs(op, rt)
	return op
}

// operationID returns the name of the route's method, with a verb if that is only a noun.
func operationID(rt server.Route) string {
	switch name := capitalize(rt.Name); {
	case name == "":
		return ""
	case rt.HasPages():
		return "list" + name
	case strings.HasPrefix(rt.Pattern, "GET "):
		return "get" + name
	}
	return strings.ToLower(rt.Name[:1]) + rt.Name[1:]
}

func accessText(a server.RouteAccess) string {
	switch {
	case a.Role == "socket":
		return "Only on a node's unix socket."
	case a.VolumeTokens:
		return "Needs the role " + a.Role + ". A volume's token is confined to its volumes."
	}
	return "Needs the role " + a.Role + ", for the whole cluster."
}

func (s *schemaSet) addInputs(op jsonObject, rt server.Route) {
	parameters := []jsonObject{}
	for _, in := range rt.Inputs {
		switch {
		case in.In != server.InBody:
			parameters = append(parameters, s.parameter(rt, in))
		case in.Type == reflect.TypeFor[io.Reader]():
			op["requestBody"] = jsonObject{"required": true, "content": content(mediaBinary, binarySchema())}
		default:
			op["requestBody"] = jsonObject{"required": true, "content": content(mediaJSON, s.of(in.Type, inRequest))}
		}
	}
	if rt.HasPages() {
		parameters = append(parameters, reference("parameters", "PageLimit"), reference("parameters", "PageAfter"),
			reference("parameters", "PageList"))
	}
	if rt.TakesKey() {
		parameters = append(parameters, reference("parameters", "IdempotencyKey"))
	}
	if rt.RunsAsync() {
		parameters = append(parameters, reference("parameters", "Prefer"))
	}
	op["parameters"] = parameters
}

func (s *schemaSet) parameter(rt server.Route, in server.Input) jsonObject {
	key := "?" + in.Name
	if in.In == server.InPath {
		key = "{" + in.Name + "}"
	}
	_, path, _ := strings.Cut(rt.Pattern, " ")
	text, required := strings.CutPrefix(cmp.Or(parameterTexts[path+" "+key], parameterTexts[key]), "required: ")
	out := parameter(string(in.In), in.Name, text, s.of(in.Type, inRequest))
	if in.Type == durationType {
		out["schema"] = jsonObject{"type": "string", "examples": []string{"500ms", "10s"}}
	}
	if required || in.In == server.InPath {
		out["required"] = true
	}
	return out
}

func (s *schemaSet) responses(rt server.Route) jsonObject {
	status, success, headers := "200", jsonObject{"description": "Success."}, jsonObject{}
	switch r := rt.Response; {
	case rt.Pattern == "GET /v1/transfers/{id}/nbd":
		status, success["description"] = "101", "The connection now speaks NBD."
	case rt.Pattern == "POST /v1/backups":
		backup, end := s.of(r.Type, inResponse), s.of(reflect.TypeFor[api.BackupEnd](), inResponse)
		both := content(mediaJSON, backup)
		both[mediaJSONLines] = jsonObject{"schema": jsonObject{"anyOf": []any{backup, end}}}
		success["content"], success["description"] = both, "With `attached`, two lines: the backup, and later its end."
	case r.MediaType == "":
		status = "204"
	case r.Type == nil:
		success["content"] = content(r.MediaType, binarySchema())
	case r.MediaType == mediaJSONLines:
		success["content"] = content(r.MediaType, s.orNull(r.Type, inResponse))
		success["description"] = "A stream with one such value on each line."
	case rt.HasPages():
		success["content"], headers["Link"] = content(r.MediaType, s.of(r.Type, inResponse)), reference("headers", "Link")
	default:
		success["content"] = content(r.MediaType, s.orNull(r.Type, inResponse))
	}
	if rt.Pattern == "GET /v1/cluster/save" {
		headers[api.SavedHeader] = header("The cluster, node, time, revision and size of the copy, as JSON.")
	}
	if rt.TakesKey() {
		headers[api.ReplayedHeader] = reference("headers", "Replayed")
	}
	if len(headers) > 0 {
		success["headers"] = headers
	}
	out := jsonObject{status: success, "default": reference("responses", "Refusal")}
	if rt.RunsAsync() {
		out["202"] = reference("responses", "Accepted")
	}
	return out
}
