// SPDX-License-Identifier: Apache-2.0
#include "server/admin/prometheus_text.hpp"

#include <fmt/format.h>

#include <string_view>

namespace lockstep {
namespace {

/// Appends one line: NAME{LABEL="TEXT",...} VALUE. `bound` is the upper bound of a histogram bucket, or empty.
void append_series(std::string& out, const Sample& sample, std::string_view suffix, double value,
                   const std::string& bound = {}) {
  auto labels = sample.labels;
  if (!bound.empty()) labels.emplace_back("le", bound);
  out.append(sample.name).append(suffix);
  for (const auto& label : labels) {
    out += fmt::format("{}{}=\"", &label == &labels.front() ? '{' : ',', label.first);
    for (const char c : label.second) {
      if (c == '\\' || c == '"' || c == '\n') out += '\\';
      out += c == '\n' ? 'n' : c;
    }
    out += &label == &labels.back() ? "\"}" : "\"";
  }
  out += fmt::format(" {}\n", value);
}

void append_histogram(std::string& out, const Sample& sample) {
  double count = 0;
  for (std::size_t i = 0; i <= LatencyHistogram::bounds; ++i) {
    for (const LatencyHistogram* part : sample.histograms) count += static_cast<double>(part->counts[i].value());
    const double bound_s = static_cast<double>(LatencyHistogram::first_bound_ns << i) / 1e9;
    append_series(out, sample, "_bucket", count, i == LatencyHistogram::bounds ? "+Inf" : fmt::to_string(bound_s));
  }
  double sum_ns = 0;
  for (const LatencyHistogram* part : sample.histograms) sum_ns += static_cast<double>(part->sum_ns.value());
  append_series(out, sample, "_sum", sum_ns / 1e9);
  append_series(out, sample, "_count", count);
}

}  // namespace

std::string prometheus_text(const std::vector<Sample>& samples) {
  constexpr std::string_view kind_names[] = {"counter", "gauge", "histogram"};
  std::string out;
  std::string_view family;
  for (const Sample& sample : samples) {
    if (sample.name != family)
      out += fmt::format("# HELP {0} {1}\n# TYPE {0} {2}\n", sample.name, sample.help,
                         kind_names[static_cast<std::size_t>(sample.kind)]);
    family = sample.name;
    sample.kind == Sample::Kind::histogram ? append_histogram(out, sample)
                                           : append_series(out, sample, "", sample.value);
  }
  return out;
}

}  // namespace lockstep
