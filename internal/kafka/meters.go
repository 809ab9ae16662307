package kafka

import "github.com/rcrowley/go-metrics"

// NewMetricRegistry returns a registry for a sarama configuration whose metrics nobody reads. Its meters do
// nothing, because the first real one starts a goroutine that never ends.
func NewMetricRegistry() metrics.Registry { return withoutMeters{metrics.NewRegistry()} }

type withoutMeters struct{ metrics.Registry }

// GetOrRegister implements metrics.Registry.
func (r withoutMeters) GetOrRegister(name string, create any) any {
	if _, isMeter := create.(func() metrics.Meter); isMeter {
		return metrics.NilMeter{}
	}
	return r.Registry.GetOrRegister(name, create)
}
