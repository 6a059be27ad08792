package server_test

import (
	"net/url"
	"reflect"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/control/server"
	"lunar/appliance/control/server/servertest"
)

// unaudited has the arguments that stay out of the audit log, by the reason.
var unaudited = map[string]string{
	"a secret, or may contain one": "secret password passphrase token url before after chap discoveryChap comment",
	"belongs to credentials":       "user env_file envFile ca tls cipher region agent code",
	"too large":                    "settings data",
	"does not change the outcome":  "timeout_ns limit_ns wait_ns wait attached report revision several expires",
}

func argumentsOf(rt server.Route) (names []string) {
	for _, in := range rt.Inputs {
		if in.In == server.InQuery {
			names = append(names, in.Name)
		}
		if in.In != server.InBody || in.Type.Kind() != reflect.Struct {
			continue
		}
		for _, f := range reflect.VisibleFields(in.Type) {
			if name, _, _ := strings.Cut(f.Tag.Get("json"), ","); f.IsExported() && !f.Anonymous && name != "-" {
				names = append(names, name)
			}
		}
	}
	return names
}

func TestEveryArgumentHasAnAuditDecision(t *testing.T) {
	var omitted []string
	for _, names := range unaudited {
		omitted = append(omitted, strings.Fields(names)...)
	}
	for _, rt := range servertest.Routes(t) {
		if strings.HasPrefix(rt.Pattern, "GET ") {
			continue
		}
		for _, name := range argumentsOf(rt) {
			audited := slices.Contains(server.AuditedArguments, name)
			if audited == slices.Contains(omitted, name) {
				t.Errorf("%s: list %q in either auditedArguments or unaudited", rt.Pattern, name)
			}
			if audited && server.IsSecret(name) && name != "keepSecret" { // a boolean
				t.Errorf("%s: the secret %q is audited", rt.Pattern, name)
			}
		}
	}
}

func TestAuditSaysWhatWasDone(t *testing.T) {
	for body, want := range map[string]string{
		`{"image":"V1/web.img","as":"V2/web.img","point":"p"}`: "image=V1/web.img as=V2/web.img point=p",
		`{"image":"V1/a","to":"V2","dryRun":true}`:             "dryRun=true image=V1/a to=V2",
		`{"hosts":["a"],"newHosts":[{"name":"b"}]}`:            "hosts=a newHosts=b",
		`{"paused":false,"force":false}`:                       "paused=false",
		`{"server":"https://me:secret@s3.example"}`:            "server=s3.example",

		`{"mirror":[{"node":"a","device":"/x"},{"Node":"b","Device":"/y"}]}`: "mirror=a:/x,b:/y",
		`{"autoGrow":false,"autoDefragment":{"on":false,"secret":"s"}}`:      "autoGrow=false autoDefragment=on:false",
		`{"node":"a","acceptLoss":true}`:                                     "acceptLoss=true node=a",
	} {
		if got := server.AuditDetail(nil, []byte(body)); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
	for _, value := range []string{"", "false"} {
		if got := server.AuditDetail(url.Values{"dry-run": {value}}, nil); got != "dry-run=true" {
			t.Errorf("dry-run=%s: %q", value, got)
		}
	}
}
