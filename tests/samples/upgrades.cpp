// SPDX-License-Identifier: Apache-2.0
/// The samples of the pages on upgrades, migration and limits. samples_test.py compiles this file.

#include <doctest/doctest.h>

#include <lockstep/actor.hpp>
#include <lockstep/run.hpp>
#include <lockstep/test_kit.hpp>

#include "samples_generated.h"

struct Account {
  std::int64_t micros = 0;
  std::int64_t limit = 1000;  // New, so each account starts with 1000.
  using Retires = lockstep::Retires<"cents">;
  void migrate(lockstep::From<1>, lockstep::StateView old) { micros = old["cents"].as<std::int64_t>() * 10'000; }
};

struct Purse {
  std::int64_t gold = 0;

  void migrate(lockstep::From<3>, lockstep::StateView) { gold /= 100; }
  void migrate(lockstep::From<7>, lockstep::StateView old);
};

struct Branch {
  static constexpr auto name = "bank.Branch";
  using Accepts = lockstep::Accepts<samples::Deposit>;

  lockstep::Map<std::uint64_t, Account> accounts;
  Purse purse;

  void on(const samples::Deposit& m, lockstep::Context&) { accounts[m.account()].micros += m.amount(); }
};

namespace handlers {

using namespace samples;
using namespace std::chrono_literals;

struct Savings {
  static constexpr auto name = "bank.Savings";
  using Receives = lockstep::Receives<Accrue>;

  void start(lockstep::Context& cx) { cx.every<Accrue>(24h); }
  void upgraded(lockstep::From<1>, lockstep::Context& cx) { cx.every<Accrue>(24h); }
  void on(const Accrue&, lockstep::Context&) {}
};

struct Signatures {
  void upgraded(lockstep::From<7>, lockstep::Context& cx);
};

struct Ranking {
  static constexpr auto name = "game.Ranking";
  using Receives = lockstep::Receives<Scored>;

  lockstep::Map<std::uint64_t, std::int64_t> scores;

  void on(const Scored& m, lockstep::Context&) { scores[m.player()] = m.score(); }
};

struct Player {
  static constexpr auto name = "game.Player";
  using Receives = lockstep::Receives<Scored>;
  using Sends = lockstep::Sends<Scored>;

  std::int64_t score = 0;

  void on(const Scored& m, lockstep::Context&) { score = m.score(); }
  void upgraded(lockstep::From<2>, lockstep::Context& cx) {
    cx.send<Scored>(lockstep::ref<Ranking>(0), cx.self().key, score);
  }
};

void run_handlers() {
  lockstep::TestKit<Savings, Ranking, Player> kit({.release = 3});
}

}  // namespace handlers

int main(int argc, char** argv) {
  return lockstep::run<Branch>(argc, argv, {.release = 2});
}

void start_from_a_snapshot() {
  lockstep::TestKit<Branch> kit({.release = 2, .snapshot = "testdata/release-1.snp"});
  CHECK(kit.state(lockstep::ref<Branch>(3))["accounts[19].micros"].as<std::int64_t>() == 3'000'000);
}

void raise_limits() {
  using Topic = Branch;
  lockstep::TestKit<Topic> kit({.limits = {.message_bytes = 16 << 20, .handler_effects = 100'000}});
}
