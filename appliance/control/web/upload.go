package web

import (
	"io"
	"net/http"
	"time"
)

// isUpload reports whether the route's body is streamed, and limited only by its backend.
func (r allowedRoute) isUpload() bool {
	return r.pattern == "PUT /v1/uploads/{volume}/{path}" || r.pattern == "PUT /v1/cluster/update"
}

// uploadStallLimit is how long an upload may go without data.
const uploadStallLimit = time.Minute

// uploadRequest is innerRequest for an upload.
func uploadRequest(w http.ResponseWriter, r *http.Request) *http.Request {
	inner := r.Clone(r.Context())
	inner.Header = http.Header{}
	inner.Body = &uploadBody{r.Body, http.NewResponseController(w)}
	return inner
}

// uploadBody gives each read its own deadline.
type uploadBody struct {
	io.ReadCloser
	control *http.ResponseController
}

// Read implements io.Reader.
func (b *uploadBody) Read(p []byte) (int, error) {
	_ = b.control.SetReadDeadline(time.Now().Add(uploadStallLimit))
	n, err := b.ReadCloser.Read(p)
	if err == io.EOF { // a deadline would cancel the request while the image is flushed
		_ = b.control.SetReadDeadline(time.Time{})
	}
	return n, err
}
