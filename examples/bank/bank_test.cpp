// SPDX-License-Identifier: Apache-2.0
#include "bank.hpp"

#include <doctest/doctest.h>

#include <lockstep/test_kit.hpp>

#include <stdexcept>

namespace bank::bank_test {

using lockstep::ref;
using lockstep::TrapKind;

/// A Branch with a chosen arena size. The extra message Total{accounts, amount} opens many accounts at once.
template <std::uint64_t bytes, bool has_stuck_calls = false>
struct SeededBranch {
  static constexpr auto name = Branch::name;
  static constexpr std::uint64_t arena_bytes = bytes;
  using Accepts = lockstep::Accepts<Total, Transfer, GetTotal>;
  using Receives = Branch::Receives;
  using Calls = Branch::Calls;

  Branch branch;

  void on(const Total& m, lockstep::Context& cx) {
    for (std::uint64_t i = 0; i < m.accounts(); ++i)
      branch.accounts[cx.self().key + branch.accounts.size() * branches] = m.amount();
  }
  void start(lockstep::Context& cx) { branch.start(cx); }
  void on(const Transfer& m, lockstep::Context& cx) { branch.on(m, cx); }
  void on(const Credit& m, lockstep::Context& cx) { branch.on(m, cx); }
  void on(const Accrue& m, lockstep::Context& cx) { branch.on(m, cx); }
  void on(const GetTotal& m, lockstep::Query& q) const { branch.on(m, q); }
  void answered(const Credit& m, const Credited& answer, lockstep::Context& cx) {
    if (has_stuck_calls) throw std::runtime_error("the call is stuck");
    branch.answered(m, answer, cx);
  }
  void failed(const Credit& m, TrapKind trap, lockstep::Context& cx) { branch.failed(m, trap, cx); }
};

void expect_total(lockstep::TestKitCore& kit, std::uint64_t branch, std::int64_t amount) {
  kit.query<GetTotal>(ref<Branch>(branch));
  kit.expect<Total>([&](const Total& m) { CHECK(m.amount() == amount); });
}

void expect_refused(lockstep::TestKitCore& kit, Reason why) {
  kit.expect_refusal<Rejected>([&](const Rejected& m) { CHECK(m.reason() == why); });
}

void expect_refunded(lockstep::TestKitCore& kit, Reason why) {
  kit.expect<Rejected>([&](const Rejected& m) { CHECK(m.reason() == why); });
}

TEST_CASE("clients cannot send Credit or Accrue, or create an extra branch") {
  for (const std::uint32_t message : {lockstep::message_id<Credit>, lockstep::message_id<Accrue>})
    CHECK_FALSE(lockstep::application<Branch>().find(lockstep::name_id(Branch::name), message)->is_accepted());
  lockstep::TestKit<Branch> kit;
  kit.send<Deposit>(ref<Branch>(branches), branches, 1);
  kit.expect_trap(TrapKind::invalid_key);
}

TEST_CASE("a transfer moves money only if the amount is valid and fits the destination account") {
  lockstep::TestKit<Branch> kit;
  kit.send<Deposit>(ref<Branch>(1), 1U, 1000);
  kit.expect<Balance>();
  kit.send<Deposit>(ref<Branch>(2), 2U, largest_balance - 400);
  kit.expect<Balance>();
  for (const auto& [amount, why] : {std::pair{INT64_MIN, Reason::BadAmount},
                                    {-1, Reason::BadAmount},
                                    {INT64_MAX, Reason::BadAmount},
                                    {1001, Reason::InsufficientFunds},
                                    {401, Reason::TooRich}}) {
    kit.send<Transfer>(ref<Branch>(1), 1U, 2U, amount);
    why == Reason::TooRich ? expect_refunded(kit, why) : expect_refused(kit, why);
  }
  kit.send<Transfer>(ref<Branch>(1), 1U, 2U, 400);
  kit.expect<Transferred>();
  expect_total(kit, 1, 600);
  expect_total(kit, 2, largest_balance);
  std::vector<std::int64_t> amounts;
  for (const auto& item : kit.events(ref<Branch>(1), "postings")) amounts.push_back(item.as<Posted>()->amount());
  CHECK(amounts == std::vector<std::int64_t>{1000, -401, 401, -400});
  CHECK(kit.events(ref<Branch>(2), "postings").back().as<Posted>()->balance() == largest_balance);
}

TEST_CASE("only the client that opened an account can use it") {
  lockstep::TestKit<Branch> kit;
  kit.act_as(7);
  kit.send<Deposit>(ref<Branch>(1), 1U, 1000);
  kit.expect<Balance>();
  kit.send<Transfer>(ref<Branch>(1), 1U, 2U, 400);
  kit.expect<Transferred>();
  for (const lockstep::Principal other : {lockstep::anonymous, lockstep::Principal{8}}) {
    kit.act_as(other);
    for (const std::uint64_t account : {1U, 2U}) {
      kit.send<Deposit>(ref<Branch>(account), account, 1);
      kit.send<Withdraw>(ref<Branch>(account), account, 1);
      kit.send<Transfer>(ref<Branch>(account), account, 3U, 1);
      kit.query<GetBalance>(ref<Branch>(account), account);
      for (int i = 0; i < 4; ++i) expect_refused(kit, Reason::NotOwner);
    }
  }
  kit.send<Deposit>(ref<Branch>(3), 3U, 5);
  kit.expect<Balance>();
  kit.send<Transfer>(ref<Branch>(3), 3U, 2U, 5);
  kit.expect<Transferred>();
  kit.act_as(7);
  kit.query<GetBalance>(ref<Branch>(2), 2U);
  kit.expect<Balance>([](const Balance& m) { CHECK(m.amount() == 405); });
}

TEST_CASE("a subscriber sees only the postings of its own accounts") {
  lockstep::TestKit<Branch> kit;
  for (const std::uint64_t client : {1U, 2U}) {
    kit.act_as(client);
    kit.send<Deposit>(ref<Branch>(0), client * branches, 5);
    const auto items = kit.events(ref<Branch>(0), "postings");
    REQUIRE(items.size() == 1);
    CHECK(items[0].as<Posted>()->account() == client * branches);
  }
  kit.act_as(lockstep::anonymous);
  CHECK(kit.events(ref<Branch>(0), "postings").empty());
}

TEST_CASE("a transfer to a full branch is refunded") {
  using Small = SeededBranch<512 << 10>;
  lockstep::TestKit<Small> kit;
  kit.send<Total>(ref<Small>(1), 1U, 1000, 0U);
  kit.expect_no_reply();
  for (std::uint32_t accounts = 1U << 15U; accounts != 0; accounts /= 2) {
    const std::size_t traps = kit.traps().size();
    kit.send<Total>(ref<Small>(2), accounts, 0, 0U);
    kit.traps().size() == traps ? kit.expect_no_reply() : kit.expect_trap(TrapKind::arena_exhausted);
  }
  kit.send<Transfer>(ref<Small>(1), 1U, 2 + 100'000 * branches, 400);
  expect_refunded(kit, Reason::CreditFailed);
  expect_total(kit, 1, 1000);
  expect_total(kit, 2, 0);
}

TEST_CASE("an abandoned transfer is not refunded, because its credit has committed") {
  using Stuck = SeededBranch<512 << 10, true>;
  lockstep::TestKit<Stuck> kit;
  kit.send<Total>(ref<Stuck>(1), 1U, 1000, 0U);
  kit.expect_no_reply();
  kit.send<Transfer>(ref<Stuck>(1), 1U, 2U, 400);
  kit.expect_stuck(TrapKind::exception);
  kit.abandon_stuck_calls();
  expect_total(kit, 1, 600);
  expect_total(kit, 2, 400);
}

TEST_CASE("each of 600,000 accounts in one branch earns a day's interest once") {
  using Large = SeededBranch<Branch::arena_bytes>;
  lockstep::TestKit<Large> kit;
  kit.send<Total>(ref<Large>(1), 600'000U, 1'000'000, 0U);
  kit.expect_no_reply();
  kit.advance(25h);
  expect_total(kit, 1, 600'000 * std::int64_t{1'000'050});
  kit.expect_no_traps();
}

}  // namespace bank::bank_test
