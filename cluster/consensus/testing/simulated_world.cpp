// SPDX-License-Identifier: Apache-2.0
#include "cluster/consensus/testing/simulated_world.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

namespace lockstep::consensus::testing {

namespace {

constexpr auto later = [](const auto& one, const auto& other) {
  return std::pair(one.at_us, one.order) > std::pair(other.at_us, other.order);
};

}  // namespace

SimulatedWorld::SimulatedWorld(const SimulationOptions& run_options) : options(run_options), random(options.seed) {
  node_count = options.membership || chance(0.5) ? 5 : 3;
  network_us = 1 + below(8000);
  disk_us = 1 + below(chance(0.3) ? 60'000 : 8000);
  loss = chance(0.4) ? 0.02 + 0.002 * static_cast<double>(below(100)) : 0;
  duplication = options.reorder ? 0.05 : 0;
  pre_vote = chance(0.7);
  if (chance(0.3)) in_flight_entries = 2 + static_cast<std::uint32_t>(below(30));
  if (options.snapshots) {
    snapshot_every = 20 + below(100);
    trailing = below(40);
  }
}

bool SimulatedWorld::chance(double probability) {
  constexpr double unit = 1.0 / 9007199254740992.0;  // 2^-53
  return static_cast<double>(random() >> 11) * unit < probability;
}

void SimulatedWorld::violate(std::string text) {
  if (violation.empty()) violation = fmt::format("after {} ms: {}", now_ms(), text);
}

void SimulatedWorld::push(SimulationEvent event) {
  event.order = ++order_;
  events_.push_back(std::move(event));
  std::ranges::push_heap(events_, later);
}

std::optional<SimulationEvent> SimulatedWorld::pop(std::uint64_t until_us) {
  if (events_.empty() || events_.front().at_us > until_us || !ok()) {
    now_us = std::max(now_us, until_us);
    return std::nullopt;
  }
  std::ranges::pop_heap(events_, later);
  SimulationEvent event = std::move(events_.back());
  events_.pop_back();
  now_us = event.at_us;
  return event;
}

void SimulatedWorld::transmit(NodeId from, const Message& message) {
  ++stats.messages;
  const NodeId to = message.peer;
  if (to == 0 || to == from || to > node_count)
    return violate(fmt::format("node {} sent message type {} to invalid peer {}", from, message.body.index(), to));
  if (cut.contains({from, to}) || chance(loss)) return;
  auto arriving = std::make_shared<Message>(message);
  arriving->peer = from;
  std::uint64_t at_us = now_us + 200 + below(network_us);
  if (!options.reorder) {
    std::uint64_t& last = last_arrival_us_[{from, to}];
    at_us = last = std::max(last, at_us);
  }
  if (chance(duplication)) push({at_us + below(20'000), SimulationEvent::message, to, 0, arriving});
  push({at_us, SimulationEvent::message, to, 0, std::move(arriving)});
}

}  // namespace lockstep::consensus::testing
