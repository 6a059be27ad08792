package web

import (
	"encoding/json"
	"net/http"
	"sync"

	"lunar/appliance/api"
	"lunar/appliance/control/web/manual"
	"lunar/appliance/docs"
)

// manualFiles converts the manual when it is first requested.
var manualFiles = sync.OnceValues(func() (staticFiles, error) {
	pages, err := manual.Pages(docs.Files)
	if err != nil {
		return nil, err
	}
	data, err := json.Marshal(pages)
	if err != nil {
		return nil, err
	}
	files, err := readFiles(docs.Files, ".", manual.URLPrefix)
	files[manual.URLPrefix+"pages.json"] = newStaticFile("application/json", data)
	return files, err
})

func (c *Console) serveManual(w http.ResponseWriter, r *http.Request) {
	files, err := manualFiles()
	if err != nil {
		c.refuse(w, http.StatusInternalServerError, api.Errorf(api.Failed, "cannot load the manual: %v", err))
		return
	}
	files.ServeHTTP(w, r)
}
