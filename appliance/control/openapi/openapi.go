// Package openapi holds the OpenAPI 3.1 description of the control API. `make openapi` writes it
// with package describe, and a test in test/compat fails when it lags.
package openapi

import _ "embed" // for go:embed

// JSON is the description.
//
//go:embed openapi.json
var JSON string
