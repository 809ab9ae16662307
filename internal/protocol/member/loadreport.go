package member

import "github.com/kafka-marshal/marshal/internal/protocol/extension"

// ReportLoad adds a report from extension.EncodeLoad to the next heartbeat. A report that is lost or
// does not fit is not repeated, because the next one replaces it.
func (m *Member) ReportLoad(report string) {
	if len(m.heartbeat.report)+len(report) <= min(extension.MaxLoadReport, m.own.maxSize/2) {
		m.heartbeat.report += report
	}
}
