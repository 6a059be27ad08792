package webconsole

import (
	"encoding/json"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/config"
)

// Settings implements server.Web.
func (w *Service) Settings() []api.Setting { return w.deps.Settings }

var urlCredentials = regexp.MustCompile(`://[^/"]*@`)

// SettingsOf lists every key of c, without what may be a password: the arguments and options of fence
// agents, and credentials in URLs.
func SettingsOf(c config.Config) []api.Setting {
	if len(c.Fence.Agent) > 1 {
		c.Fence.Agent = []string{c.Fence.Agent[0], "…"}
	}
	c.Fence.Devices = slices.Clone(c.Fence.Devices)
	for i := range c.Fence.Devices {
		c.Fence.Devices[i].Options = nil
	}
	return flattenSettings("", reflect.ValueOf(c), reflect.ValueOf(config.Default()))
}

func flattenSettings(prefix string, values, defaults reflect.Value) (out []api.Setting) {
	for i := range values.NumField() {
		name, _, _ := strings.Cut(values.Type().Field(i).Tag.Get("toml"), ",")
		switch v, d := values.Field(i), defaults.Field(i); {
		case name == "" || name == "-":
		case v.Kind() == reflect.Struct:
			out = append(out, flattenSettings(prefix+name+".", v, d)...)
		default:
			out = append(out, api.Setting{Key: prefix + name, Value: settingText(v), Default: settingText(d)})
		}
	}
	return out
}

// settingText formats v as in the configuration file. JSON and TOML agree for the types used there.
func settingText(v reflect.Value) string {
	if v.Kind() == reflect.Slice && v.Len() == 0 {
		return "[]"
	}
	text, _ := json.Marshal(v.Interface()) // strings, numbers and lists of them
	return urlCredentials.ReplaceAllString(string(text), "://…@")
}
