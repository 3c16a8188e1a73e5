// SPDX-License-Identifier: Apache-2.0
#include "outbox.hpp"

#include <doctest/doctest.h>

#include <lockstep/test_kit.hpp>

#include <cstdint>

namespace shop::outbox_test {

TEST_CASE("the shop evicts its lowest settled orders, and never charges one again") {
  lockstep::TestKit<Payments> kit;
  const auto payments = lockstep::ref<Payments>(0);
  const auto pay = [&](std::uint64_t order) {
    kit.send<Pay>(payments, order, 10);
    kit.expect<Payment>();
  };
  const auto settle = [&](std::uint64_t order) {
    kit.send<Settle>(payments, order, true);
    kit.expect<Payment>([](const Payment& payment) { return payment.status() == Status::Paid; });
  };
  const auto status = [&](std::uint64_t order) {
    Status found = Status::Unknown;
    kit.query<GetPayment>(payments, order);
    kit.expect<Payment>([&](const Payment& payment) { found = payment.status(); });
    return found;
  };
  const auto expect_rejection = [&](std::uint64_t order, Reason reason) {
    kit.send<Pay>(payments, order, 10);
    kit.expect_refusal<Rejected>([&](const Rejected& rejected) { return rejected.reason() == reason; });
  };

  constexpr std::uint64_t end = Payments::window_size + 2;
  for (std::uint64_t order = 2; order != end; ++order) {
    pay(order);
    settle(order);
  }
  pay(1);
  pay(end);
  settle(end);
  CHECK(status(1) == Status::Pending);
  CHECK(status(2) == Status::Paid);

  settle(1);
  CHECK(status(2) == Status::TooOld);
  CHECK(status(3) == Status::Paid);
  expect_rejection(2, Reason::TooOld);
  expect_rejection(3, Reason::OrderExists);
}

}  // namespace shop::outbox_test
