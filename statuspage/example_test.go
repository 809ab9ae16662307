package statuspage_test

import (
	"log"
	"net/http"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/statuspage"
)

// serveStatus serves the page of m's group at /status/.
func serveStatus(mux *http.ServeMux, m *marshal.Marshaler) {
	mux.Handle("/status/", statuspage.New(m.Admin(), m.GroupID()))
}

func ExampleNew() {
	m, err := marshal.NewMarshaler("worker-1", "billing", []string{"localhost:9092"})
	if err != nil {
		log.Fatal(err)
	}
	defer m.Terminate()

	serveStatus(http.DefaultServeMux, m)
	log.Print(http.ListenAndServe("localhost:8080", nil))
}
