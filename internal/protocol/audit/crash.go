package audit

import (
	"fmt"

	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// describeCrashReports returns the text that follows the author of a ReportCrashes directive.
func describeCrashReports(d *lease.Directive) string {
	reports := extension.DecodeCrashReports(d.Body)
	var texts []string
	for _, r := range reports[:min(len(reports), maxListed)] {
		text := "runs nothing"
		switch {
		case r.Done:
			text = "is back to normal"
		case r.Alone:
			text = fmt.Sprintf("runs offset %d alone", r.Offset)
		case r.Running.From < r.Running.To:
			text = fmt.Sprintf("runs offsets %d to %d", r.Running.From, r.Running.To-1)
		}
		texts = append(texts, keyName(lease.Key{Topic: d.Key.Topic, Partition: r.Partition})+" "+text)
	}
	return " reports after a crash: " + list(texts, len(reports))
}
