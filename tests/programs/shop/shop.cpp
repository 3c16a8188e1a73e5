// SPDX-License-Identifier: Apache-2.0
// Six releases of a shop, and one harmful build. changes_test.py patches `variant` in copies of this program.
#include <cstdint>
#include <cstdlib>
#include <lockstep/actor.hpp>
#include <lockstep/run.hpp>
#include <stdexcept>

#include "shop_generated.h"

namespace shop {

using namespace std::chrono_literals;

const volatile char variant[] = "variant=1";
bool fails_to_upgrade = false;  // A fault that a trial does not have.
bool fails_to_move = false;
bool crashes_in_upgraded = false;
volatile std::uintptr_t unmapped = 0x4000'0000;

/// The timer that release 2 adds and release 6 retires.
struct Auditor {
  std::int64_t timers = 0;
  std::int64_t firings = 0;
  bool is_jammed = false;

  void schedule(lockstep::Context& cx) {
    ++timers;
    cx.every<Audit>(200ms);
  }
  void fire() {
    if (is_jammed) throw std::runtime_error("the audit is jammed");
    ++firings;
  }
};

namespace first {

struct Wallet {
  static constexpr auto name = "shop.Wallet";
  using Accepts = lockstep::Accepts<Deposit>;

  std::int64_t cents = 0;
  std::int64_t points = 0;

  void on(const Deposit& m, lockstep::Context& cx) { cx.reply<Balance>(cents += m.cents(), ++points); }
};

}  // namespace first

namespace new_timer {

struct Wallet {
  static constexpr auto name = "shop.Wallet";
  using Accepts = lockstep::Accepts<Deposit, GetAudits>;
  using Receives = lockstep::Receives<Audit>;

  std::int64_t cents = 0;
  std::int64_t points = 0;
  Auditor auditor;

  void start(lockstep::Context& cx) { auditor.schedule(cx); }
  void upgraded(lockstep::From<1>, lockstep::Context& cx) {
    if (fails_to_upgrade) throw std::runtime_error("the wallet cannot be upgraded");
    if (crashes_in_upgraded) *reinterpret_cast<volatile int*>(unmapped) = 1;
    auditor.schedule(cx);
  }

  void on(const Deposit& m, lockstep::Context& cx) {
    auditor.is_jammed = m.cents() < 0;
    if (m.cents() > 0) cx.reply<Balance>(cents += m.cents(), ++points);
  }
  void on(const Audit&, lockstep::Context&) { auditor.fire(); }
  void on(const GetAudits&, lockstep::Query& query) const { query.reply<Audits>(auditor.timers, auditor.firings); }
};

}  // namespace new_timer

namespace new_unit {

/// The harmful build has a factor of 1.
template <std::int64_t factor>
struct Wallet {
  static constexpr auto name = "shop.Wallet";
  using Accepts = lockstep::Accepts<Deposit, GetAudits>;
  using Receives = lockstep::Receives<Audit>;
  using Retires = lockstep::Retires<"cents">;

  std::int64_t mills = 0;
  std::int64_t points = 0;
  Auditor auditor;

  void migrate(lockstep::From<2>, lockstep::StateView old) { mills = factor * old["cents"].as<std::int64_t>(); }
  void invariants(lockstep::Invariants& check) const { check("each point cost a cent", mills >= 10 * points); }
  void start(lockstep::Context& cx) { auditor.schedule(cx); }

  void on(const Deposit& m, lockstep::Context& cx) {
    mills += 10 * m.cents();
    cx.reply<Balance>(mills / 10, ++points);
  }
  void on(const Audit&, lockstep::Context&) { auditor.fire(); }
  void on(const GetAudits&, lockstep::Query& query) const { query.reply<Audits>(auditor.timers, auditor.firings); }
};

}  // namespace new_unit

/// From release 4 on, this actor has the points of the wallet with the same key.
struct Rewards {
  static constexpr auto name = "shop.Rewards";
  using Receives = lockstep::Receives<MovePoints, Earn>;

  std::int64_t points = 0;

  void on(const MovePoints& m, lockstep::Context& cx) {
    if (fails_to_move) throw std::runtime_error("the points cannot be moved");
    points += m.points();
    cx.answer<Moved>();
  }
  void on(const Earn& m, lockstep::Context& cx) {
    if (m.cents() < 0) throw std::runtime_error("the wallet is overdrawn");
    cx.reply<Balance>(m.cents(), ++points);
  }
};

void deposit(std::int64_t& mills, const Deposit& m, lockstep::Context& cx) {
  mills += 10 * m.cents();
  cx.send<Earn>(lockstep::ref<Rewards>(cx.self().key), mills / 10);
}

namespace split {

struct Wallet {
  static constexpr auto name = "shop.Wallet";
  using Accepts = lockstep::Accepts<Deposit, GetAudits>;
  using Receives = lockstep::Receives<Audit, Retry>;
  using Sends = lockstep::Sends<Earn>;
  using Calls = lockstep::Calls<lockstep::Call<MovePoints, Moved>>;

  std::int64_t mills = 0;
  std::int64_t points = 0;
  Auditor auditor;

  void upgraded(lockstep::From<3>, lockstep::Context& cx) { move_points(cx); }
  void move_points(lockstep::Context& cx) { cx.call<MovePoints>(lockstep::ref<Rewards>(cx.self().key), points); }
  void answered(const MovePoints&, const Moved&, lockstep::Context&) { points = 0; }
  void failed(const MovePoints&, lockstep::TrapKind, lockstep::Context& cx) { cx.after<Retry>(1s); }
  void on(const Retry&, lockstep::Context& cx) { move_points(cx); }

  void start(lockstep::Context& cx) { auditor.schedule(cx); }

  void on(const Deposit& m, lockstep::Context& cx) { deposit(mills, m, cx); }
  void on(const Audit&, lockstep::Context&) { auditor.fire(); }
  void on(const GetAudits&, lockstep::Query& query) const { query.reply<Audits>(auditor.timers, auditor.firings); }
};

}  // namespace split

namespace new_name {

struct Account {
  static constexpr auto name = "shop.Account";
  using Renames = lockstep::Renames<"shop.Wallet", "shop.Account">;
  using Accepts = lockstep::Accepts<Deposit, GetAudits>;
  using Receives = lockstep::Receives<Audit>;
  using Retires = lockstep::Retires<"points">;
  using Sends = lockstep::Sends<Earn>;

  std::int64_t mills = 0;
  Auditor auditor;

  void start(lockstep::Context& cx) { auditor.schedule(cx); }

  void on(const Deposit& m, lockstep::Context& cx) { deposit(mills, m, cx); }
  void on(const Audit&, lockstep::Context&) { auditor.fire(); }
  void on(const GetAudits&, lockstep::Query& query) const { query.reply<Audits>(auditor.timers, auditor.firings); }
};

}  // namespace new_name

namespace no_timer {

struct Account {
  static constexpr auto name = "shop.Account";
  using Renames = lockstep::Renames<"shop.Wallet", "shop.Account">;
  using Accepts = lockstep::Accepts<Deposit, GetAudits>;
  using Retires = lockstep::Retires<"shop.Audit">;
  using Sends = lockstep::Sends<Earn>;

  std::int64_t mills = 0;
  Auditor auditor;

  void on(const Deposit& m, lockstep::Context& cx) { deposit(mills, m, cx); }
  void on(const GetAudits&, lockstep::Query& query) const { query.reply<Audits>(auditor.timers, auditor.firings); }
};

}  // namespace no_timer
}  // namespace shop

int main(int argc, char** argv) {
  using namespace shop;
  fails_to_upgrade = std::getenv("SHOP_FAILS_TO_UPGRADE") != nullptr;
  crashes_in_upgraded = std::getenv("SHOP_CRASHES_IN_UPGRADED") != nullptr;
  fails_to_move = std::getenv("SHOP_FAILS_TO_MOVE") != nullptr;
  switch (variant[8]) {
    case '1':
      return lockstep::run<first::Wallet>(argc, argv);
    case '2':
      return lockstep::run<new_timer::Wallet>(argc, argv, {.release = 2});
    case '3':
      return lockstep::run<new_unit::Wallet<10>>(argc, argv, {.release = 3});
    case '4':
      return lockstep::run<split::Wallet, Rewards>(argc, argv, {.release = 4});
    case '5':
      return lockstep::run<new_name::Account, Rewards>(argc, argv, {.release = 5});
    case '6':
      return lockstep::run<no_timer::Account, Rewards>(argc, argv, {.release = 6});
    default:
      return lockstep::run<new_unit::Wallet<1>>(argc, argv, {.release = 3});
  }
}
