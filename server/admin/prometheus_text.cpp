// SPDX-License-Identifier: Apache-2.0
#include "server/admin/prometheus_text.hpp"

#include <prometheus/metric_family.h>
#include <prometheus/text_serializer.h>

#include <limits>

namespace lockstep {
namespace {

prometheus::ClientMetric::Histogram sum_of(const std::vector<const LatencyHistogram*>& parts) {
  prometheus::ClientMetric::Histogram sum;
  for (std::size_t i = 0; i <= LatencyHistogram::bounds; ++i) {
    for (const LatencyHistogram* part : parts) sum.sample_count += part->counts[i].value();
    sum.bucket.push_back({sum.sample_count, static_cast<double>(LatencyHistogram::first_bound_ns << i) / 1e9});
  }
  sum.bucket.back().upper_bound = std::numeric_limits<double>::infinity();
  for (const LatencyHistogram* part : parts) sum.sample_sum += static_cast<double>(part->sum_ns.value()) / 1e9;
  return sum;
}

prometheus::MetricType type_of(Sample::Kind kind) {
  if (kind == Sample::Kind::histogram) return prometheus::MetricType::Histogram;
  return kind == Sample::Kind::counter ? prometheus::MetricType::Counter : prometheus::MetricType::Gauge;
}

}  // namespace

std::string prometheus_text(const std::vector<Sample>& samples) {
  std::vector<prometheus::MetricFamily> families;
  for (const Sample& sample : samples) {
    if (families.empty() || families.back().name != sample.name)
      families.push_back({sample.name, sample.help, type_of(sample.kind), {}});
    prometheus::ClientMetric metric;
    for (const auto& [name, value] : sample.labels) metric.label.push_back({name, value});
    metric.counter.value = sample.value;
    metric.gauge.value = sample.value;
    if (sample.kind == Sample::Kind::histogram) metric.histogram = sum_of(sample.histograms);
    families.back().metric.push_back(std::move(metric));
  }
  return prometheus::TextSerializer{}.Serialize(families);
}

}  // namespace lockstep
