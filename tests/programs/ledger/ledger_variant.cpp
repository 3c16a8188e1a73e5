// SPDX-License-Identifier: Apache-2.0
// Releases of a ledger whose state and messages never change. rollback_test.py patches `variant` in copies of this
// program.
#include <lockstep/run.hpp>

#include "ledger.hpp"

namespace {

const volatile char variant[] = "release=1 hooks=0";

std::uint32_t declared_release() {
  return static_cast<std::uint32_t>(variant[8] - '0');
}

/// Bit N - 1 of `hooks` enables the hook for From<N>.
template <unsigned hooks>
struct Branch {
  static constexpr auto name = "ledger.Branch";
  using Accepts = lockstep::Accepts<ledger::Deposit>;

  std::int64_t digits = 0;  // Each deposit appends the release that ran it, and each hook appends a 0.

  void on(const ledger::Deposit&, lockstep::Context& cx) {
    digits = 10 * digits + declared_release();
    cx.reply<ledger::Balance>(digits);
  }
  void migrate(lockstep::From<1>, lockstep::StateView)
    requires((hooks & 1U) != 0)
  {
    digits *= 10;
  }
  void migrate(lockstep::From<2>, lockstep::StateView)
    requires((hooks & 2U) != 0)
  {
    digits *= 10;
  }
};

}  // namespace

int main(int argc, char** argv) {
  const lockstep::Program program{.release = declared_release()};
  const char hooks = variant[16];
  if (hooks == '1') return lockstep::run<Branch<1>>(argc, argv, program);
  if (hooks == '2') return lockstep::run<Branch<2>>(argc, argv, program);
  if (hooks == '3') return lockstep::run<Branch<3>>(argc, argv, program);
  return lockstep::run<Branch<0>>(argc, argv, program);
}
