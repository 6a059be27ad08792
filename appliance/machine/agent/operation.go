package agent

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"

	"lunar/appliance/api"
)

// Operation is the name of a request. Its type ties the caller's values to the handler's.
type Operation[In, Out any] string

// Transport delivers an encoded request to an agent and returns the encoded result.
type Transport interface {
	Send(ctx context.Context, operation string, arguments json.RawMessage) (json.RawMessage, error)
}

// Call runs the operation. If the call fails without the agent's reply, the operation may still have run.
func (o Operation[In, Out]) Call(ctx context.Context, t Transport, in In) (out Out, err error) {
	arguments, err := json.Marshal(in)
	if err != nil {
		return out, err
	}
	result, err := t.Send(ctx, string(o), arguments)
	if err != nil {
		return out, err
	}
	err = json.Unmarshal(result, &out)
	return out, err
}

// Serve registers the operation's handler. Handlers run concurrently. Their context ends when the caller disconnects,
// so a change that must not stop halfway needs a context of its own.
func (o Operation[In, Out]) Serve(mux *http.ServeMux, handle func(context.Context, In) (Out, error)) {
	mux.HandleFunc("POST /"+string(o), func(w http.ResponseWriter, r *http.Request) {
		decoder := json.NewDecoder(http.MaxBytesReader(w, r.Body, api.MaxBody))
		decoder.DisallowUnknownFields() // a setting from a newer node must not be ignored
		var in In
		if err := decoder.Decode(&in); err != nil {
			refuse(w, api.Errorf(api.Invalid, "the machine agent cannot read the request %s: %v", o, err))
			return
		}
		out, err := handle(r.Context(), in)
		if err != nil {
			refuse(w, err)
			return
		}
		_ = json.NewEncoder(w).Encode(out) // fails if the caller has disconnected
	})
}

func refuse(w http.ResponseWriter, err error) {
	var refusal *api.Error
	if !errors.As(err, &refusal) {
		refusal = api.Errorf(api.Failed, "%v", err)
	}
	w.WriteHeader(refusal.Code.Status())
	_ = json.NewEncoder(w).Encode(refusal) // fails if the caller has disconnected
}
