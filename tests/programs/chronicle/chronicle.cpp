// SPDX-License-Identifier: Apache-2.0
// A running total, whose history tests/harness/chronicle.py fills with every kind of event. That script patches
// `variant` in copies of this program. Release 2 renames the actor type.
#include <lockstep/actor.hpp>
#include <lockstep/run.hpp>
#include <lockstep/test_kit.hpp>

#include <chrono>
#include <csignal>
#include <cstdio>
#include <cstdlib>
#include <fstream>
#include <stdexcept>

#include "chronicle_generated.h"

namespace {

const volatile char variant[] = "release=1 fixed=0";

/// Returns the number in the file $CHRONICLE_HOST, which differs between the members.
std::int64_t read_host_value() {
  std::int64_t value = 0;
  if (const char* const path = std::getenv("CHRONICLE_HOST")) std::ifstream(path) >> value;
  return value;
}

template <bool is_renamed>
struct Counter {
  static constexpr auto name = is_renamed ? "chronicle.Meter" : "chronicle.Counter";
  using Renames =
      std::conditional_t<is_renamed, lockstep::Renames<"chronicle.Counter", "chronicle.Meter">, lockstep::Renames<>>;
  using Accepts = lockstep::Accepts<chronicle::Add, chronicle::Crash>;
  using Receives = lockstep::Receives<chronicle::Tick>;

  std::int64_t total = 0;
  std::uint64_t ticks = 0;
  lockstep::Stream<4096, chronicle::Added> additions;

  void on(const chronicle::Add& m, lockstep::Context& cx) {
    if (m.traps()) throw std::runtime_error("the request asks for a trap");

    total += m.amount() + (m.reads_host() ? read_host_value() : 0);
    cx.publish<chronicle::Added>(additions, m.amount());
    cx.after<chronicle::Tick>(std::chrono::milliseconds(1));
    cx.reply<chronicle::Total>(total);
  }
  void on(const chronicle::Crash&, lockstep::Context& cx) {
    if (variant[16] == '0') std::raise(SIGSEGV);
    cx.reply<chronicle::Total>(total);
  }
  void on(const chronicle::Tick&, lockstep::Context&) { ++ticks; }

  void invariants(lockstep::Invariants& check) const { check("the total is not negative", total >= 0); }
};

std::uint32_t declared_release() {
  return static_cast<std::uint32_t>(variant[8] - '0');
}

/// The command `test JOURNAL SEQ` replays one request in a TestKit, and prints the total after it.
template <class Actor>
int replay_in_test_kit(int argc, char** argv) {
  if (argc != 3) return 2;
  lockstep::TestKit<Actor> kit(
      {.journal = argv[1], .from = argv[2], .check_calls = false, .release = declared_release()});
  kit.replay_through(std::strtoull(argv[2], nullptr, 10));
  std::printf("%ld\n", kit.state(lockstep::ref<Actor>(1))["total"].template as<std::int64_t>());
  return 0;
}

template <class Actor>
int run_release(int argc, char** argv) {
  static constexpr lockstep::ProgramCommand commands[] = {
      {"test", "Replay a request in a TestKit", replay_in_test_kit<Actor>}};
  return lockstep::run<Actor>(argc, argv, {.commands = commands, .release = declared_release()});
}

}  // namespace

int main(int argc, char** argv) {
  return declared_release() == 1 ? run_release<Counter<false>>(argc, argv) : run_release<Counter<true>>(argc, argv);
}
