// SPDX-License-Identifier: Apache-2.0
/// Has no bug, but each of its handlers accepts only certain times.
#include <lockstep/actor.hpp>
#include <lockstep/run.hpp>

#include "rooms_generated.h"

namespace rooms {

using namespace std::chrono_literals;

constexpr lockstep::Duration lock_time = 123'456'789ms;

struct Room {
  static constexpr auto name = "Room";
  using Keys = lockstep::Keys<0, 0>;
  using Accepts = lockstep::Accepts<Join, Book, Reserve, Extend, Enter, Lock>;
  using Receives = lockstep::Receives<End>;

  lockstep::Set<std::int64_t> members;
  lockstep::Time starts;
  lockstep::Time ends;
  std::uint32_t events = 0;

  void on(const Join& m, lockstep::Context&) { members.insert(m.member()); }

  void on(const Book& m, lockstep::Context& cx) {
    const bool is_valid = m.start() > cx.now() && m.start() < cx.now() + 24h * 30 && m.end() > m.start() + 20s;
    if (!is_valid || !members.contains(m.member())) return cx.refuse<Refused>();

    starts = m.start();
    ends = m.end();
    cx.at<End>(ends);
  }

  void on(const Reserve& m, lockstep::Context& cx) {
    const std::int64_t now_ms = cx.now().time_since_epoch() / 1ms;
    const bool is_valid = m.start_ms() > now_ms && m.start_ms() < now_ms + 24h * 30 / 1ms && m.end_ms() > m.start_ms();
    if (!is_valid || !members.contains(m.member())) return cx.refuse<Refused>();
    ++events;
  }

  void on(const Extend& m, lockstep::Context& cx) {
    if (ends <= cx.now() || m.until() != ends || m.grace() < 1min || m.grace() > 1h) return cx.refuse<Refused>();
    ++events;
  }

  /// No timer marks the start.
  void on(const Enter&, lockstep::Context& cx) {
    if (cx.now() != starts) return cx.refuse<Refused>();
    ++events;
  }

  void on(const Lock& m, lockstep::Context& cx) {
    if (m.until() != cx.now() + lock_time) return cx.refuse<Refused>();
    ++events;
  }

  void on(const End&, lockstep::Context&) { ++events; }

  void invariants(lockstep::Invariants& check) const { check("a booking starts before it ends", starts <= ends); }
};

void generate(lockstep::Generator& g) {
  if (g.below(8) == 0) g.send<Lock>(lockstep::ref<Room>(0), g.now() + lock_time);
}

}  // namespace rooms

extern "C" int rooms_main(int argc, char** argv) {
  return lockstep::run<rooms::Room>(argc, argv, {.generate = rooms::generate});
}
