// Package webproxy confines HTTPS_PROXY and its relatives to the traffic that is meant for the web.
//
// gRPC, etcd's peer transport and fence agents all obey these variables, and a proxy reaches neither the cluster's
// addresses nor a BMC. So lunard removes the variables from its environment, and code that wants the proxy asks for it.
package webproxy

import (
	"net/http"
	"net/url"
	"os"

	"golang.org/x/net/http/httpproxy"
)

var names = []string{
	"HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "NO_PROXY", "http_proxy", "https_proxy", "all_proxy", "no_proxy",
}

// The settings with which the process was started.
var (
	initial  = assignments()
	proxyFor = httpproxy.FromEnvironment().ProxyFunc()
)

func assignments() (env []string) {
	for _, name := range names {
		if value, set := os.LookupEnv(name); set {
			env = append(env, name+"="+value)
		}
	}
	return env
}

// Unset removes the variables from the process. It must precede the first connection, since net/http reads them once.
func Unset() {
	for _, name := range names {
		_ = os.Unsetenv(name) // cannot fail for these names
	}
}

// ForRequest is the Proxy function of an http.Transport that uses the proxy.
func ForRequest(r *http.Request) (*url.URL, error) { return proxyFor(r.URL) }

// Environ returns the environment of a program that uses the proxy.
func Environ() []string { return append(os.Environ(), initial...) }

// Bypass returns the assignments that keep a program from using a proxy that it inherits.
func Bypass() (env []string) {
	for _, name := range names {
		env = append(env, name+"=")
	}
	return env
}
