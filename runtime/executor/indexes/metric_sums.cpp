// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/indexes/metric_sums.hpp"

#include <algorithm>
#include <bit>
#include <cstring>
#include <span>

namespace lockstep {

MetricSums::MetricSums(const Application& application) : application_(application) {
  for (const ActorType& type : application.actors()) totals_.emplace_back(type.metrics.size());
}

void MetricSums::add(const Actor& actor) {
  count(actor, actor.root(), 1);
}

void MetricSums::remove(const Actor& actor) {
  count(actor, actor.root(), -1);
}

void MetricSums::update(const Actor& actor) {
  const std::span<const std::byte> old = actor.arena->undo_log().root();
  LOCKSTEP_ASSERT(!old.empty(), "an actor's metrics must be updated before its commit");
  ActorHeader old_header;
  std::memcpy(&old_header, old.data(), sizeof old_header);

  const bool is_new = old_header.invocations == 0;
  if (!is_new) count(actor, old.data() + sizeof old_header, -1);
  add(actor);
}

/// `values` is the actor's struct, or a copy of it.
void MetricSums::count(const Actor& actor, const std::byte* values, int sign) {
  std::vector<Total>& totals = totals_[index_of(*actor.type)];
  for (std::size_t i = 0; i != totals.size(); ++i) {
    const Int128 share = actor.type->metrics[i].read(actor.root(), values);
    totals[i].units += static_cast<UInt128>(sign) * static_cast<UInt128>(share);
    has_changed_ = true;
  }
}

[[gnu::noinline]] void MetricSums::publish_changes() {
  has_changed_ = false;
  for (std::vector<Total>& totals : totals_) {
    for (Total& total : totals) {
      const auto sum = static_cast<double>(static_cast<Int128>(total.units));
      total.published.set(std::bit_cast<std::uint64_t>(sum));
    }
  }
}

double MetricSums::units(const ActorType& type, const MetricType& metric) const {
  const Total& total = totals_[index_of(type)][static_cast<std::size_t>(&metric - type.metrics.data())];
  return std::bit_cast<double>(total.published.value());
}

bool MetricSums::has_same_sums(const MetricSums& other) const {
  return std::ranges::equal(totals_, other.totals_, [](const auto& own, const auto& others) {
    return std::ranges::equal(own, others, {}, &Total::units, &Total::units);
  });
}

void MetricSums::clear() {
  for (std::vector<Total>& totals : totals_)
    for (Total& total : totals) total.units = 0;
}

}  // namespace lockstep
