package openapi

import "encoding/json"

// Exchange is one line of a recording by server.Recorded: a request with its response, or with one line of a stream.
// Secrets are masked, and bodies that are not JSON are left out. Tests check recordings against the description.
type Exchange struct {
	Method    string            `json:"method"`
	URL       string            `json:"url"`
	Header    map[string]string `json:"header,omitempty"` // those of the conventions
	Request   json.RawMessage   `json:"request,omitempty"`
	Status    int               `json:"status"`
	MediaType string            `json:"mediaType,omitempty"`
	Response  json.RawMessage   `json:"response,omitempty"`
	NotJSON   bool              `json:"notJSON,omitempty"` // the response, against its media type
}
