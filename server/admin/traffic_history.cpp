// SPDX-License-Identifier: Apache-2.0
#include "server/admin/traffic_history.hpp"

#include <algorithm>
#include <nlohmann/json.hpp>
#include <numeric>

#include "base/json_text.hpp"

namespace lockstep {
namespace {

constexpr std::int64_t second_ns = 1'000'000'000;

/// Interpolates within a bucket, as Prometheus's histogram_quantile() does. Returns null if all buckets are empty.
nlohmann::json quantile_s(std::span<const std::uint64_t> counts, double share) {
  double rank = share * static_cast<double>(std::reduce(counts.begin(), counts.end()));
  double lower_s = 0;
  for (std::size_t i = 0; i < counts.size() && rank > 0; ++i) {
    const auto count = static_cast<double>(counts[i]);
    const double upper_s =
        static_cast<double>(LatencyHistogram::first_bound_ns << std::min(i, counts.size() - 2)) / 1e9;
    if (count >= rank) return lower_s + (upper_s - lower_s) * rank / count;
    rank -= count;
    lower_s = upper_s;
  }
  return nullptr;
}

}  // namespace

void TrafficHistory::sample(std::span<const std::unique_ptr<Perimeter>> perimeters, const Now& now) {
  // The caller is a client I/O thread, which must not wait for a reader.
  const std::unique_lock lock(mutex_, std::try_to_lock);
  if (!lock || (samples_ != 0 && ring_[(samples_ - 1) % ring_.size()].time_s == now.real_ns / second_ns)) return;
  Totals& totals = ring_[samples_++ % ring_.size()] = {now.real_ns / second_ns, now.steady_ns};
  for (const auto& perimeter : perimeters) {
    const PerimeterMetrics& metrics = perimeter->metrics();
    totals.requests += metrics.requests_total.value() + metrics.queries_total.value();
    for (std::size_t i = 0; i < totals.latencies.size(); ++i)
      totals.latencies[i] += metrics.request_latency.counts[i].value();
  }
}

std::string TrafficHistory::json() const {
  const std::lock_guard lock(mutex_);
  nlohmann::json seconds = nlohmann::json::array();
  for (std::size_t i = samples_ - std::min(samples_, ring_.size()) + 1; i < samples_; ++i) {
    const Totals &before = ring_[(i - 1) % ring_.size()], &after = ring_[i % ring_.size()];
    Buckets counts;
    std::ranges::transform(after.latencies, before.latencies, counts.begin(), std::minus());
    const double elapsed_s = static_cast<double>(after.steady_ns - before.steady_ns) / 1e9;
    seconds.push_back({{"time_s", after.time_s},
                       {"rate", static_cast<double>(after.requests - before.requests) / elapsed_s},
                       {"p50_s", quantile_s(counts, 0.5)},
                       {"p99_s", quantile_s(counts, 0.99)}});
  }
  return json_text({{"schema", "lockstep.traffic/1"}, {"seconds", seconds}});
}

}  // namespace lockstep
