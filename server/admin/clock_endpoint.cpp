// SPDX-License-Identifier: Apache-2.0
#include "server/admin/clock_endpoint.hpp"

#include <fmt/format.h>

#include <chrono>
#include <nlohmann/json.hpp>
#include <thread>

#include "base/json_text.hpp"

namespace lockstep {

void add_clock_samples(const ClockStatus& status, std::vector<Sample>& all) {
  const auto add = [&](Sample::Kind kind, const char* name, const char* help, double value) {
    all.push_back({kind, name, help, value, {}});
  };
  add(Sample::Kind::gauge, "lockstep_clock_offset_seconds", "This node's wall clock minus cluster time.",
      static_cast<double>(status.ahead_ns) / 1e9);
  add(Sample::Kind::gauge, "lockstep_clock_alarm",
      "1 if this node's wall clock differs from cluster time by more than 5 s.", status.alarm ? 1 : 0);
  add(Sample::Kind::counter, "lockstep_clock_alarms_total", "Times the clock alarm was raised.",
      static_cast<double>(status.alarms_total));
}

std::string handle_clock_accept(ClusterClock& clock, bool leads) {
  constexpr int max_wait_ms = 1500;  // The HTTP server closes the connection after 2 s.
  const auto reply = [](const char* outcome, const std::string& message) {
    return json_text(nlohmann::json{{"schema", "lockstep.clock.accept/1"}, {"outcome", outcome}, {"message", message}});
  };
  if (!leads)
    return reply("rejected",
                 "this node does not assign timestamps; use the leader's admin address, or correct this node's clock "
                 "if it differs from the majority of the members' clocks");
  const std::int64_t ahead_ns = clock.wall_ns() - clock.real_ns();
  const std::int64_t ahead_s = (ahead_ns + 500'000'000) / 1'000'000'000;
  if (ahead_ns < -ClusterClock::tolerance_ns)
    return reply("rejected", fmt::format("this node's clock is {} s behind cluster time, which cannot move backward",
                                         -ahead_ns / 1'000'000'000));
  if (ahead_ns <= ClusterClock::tolerance_ns)
    return reply("done", "cluster time already agrees with this node's clock");
  clock.request_accept();
  for (int ms = 0; ms < max_wait_ms && clock.status().is_accepting; ms += 10)
    std::this_thread::sleep_for(std::chrono::milliseconds(10));
  clock.request_accept(false);
  if (clock.wall_ns() - clock.real_ns() > ClusterClock::tolerance_ns)
    return reply("failed",
                 "cluster time has not moved; check that this node still leads and that its clock does not differ "
                 "from the majority of the members' clocks");
  return reply("done", fmt::format("cluster time moved forward by {} s", ahead_s));
}

}  // namespace lockstep
