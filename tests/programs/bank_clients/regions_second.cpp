// SPDX-License-Identifier: Apache-2.0
// Release 2 of the regions example, for comparisons of builds. Certain amounts change what it sends to another region.
#include <lockstep/run.hpp>

#include "regions.hpp"

namespace {

using namespace regions;

enum Amount : std::uint32_t { changed_call = 101, omitted_call, added_call, changed_answer };

struct SecondBranch {
  static constexpr auto name = Branch::name;
  static constexpr std::uint64_t arena_bytes = Branch::arena_bytes;
  using Accepts = lockstep::Accepts<Deposit, Transfer>;
  using Receives = Branch::Receives;
  using Calls = Branch::Calls;
  using Retires = lockstep::Retires<"accounts", "unsettled_cents", "completed", "refunded", "settlements",
                                    "regions.GetBalance", "regions.GetTotal">;

  // A comparison shows these fields for each handler that runs.
  std::uint64_t credited = 0;
  std::uint64_t answer = 0;  // 0 if the answer belongs to another call.

  void on(const Deposit&, lockstep::Context&) {}
  void on(const Transfer& m, lockstep::Context& cx) {
    const auto payee = lockstep::ref<SecondBranch>(m.to() % branches).in(m.region());
    if (m.cents() == added_call) cx.call<Credit>(payee, m.from(), m.to(), 1U);
    if (m.cents() != omitted_call) cx.call<Credit>(payee, m.cents() == changed_call ? 0 : m.from(), m.to(), m.cents());
  }
  void on(const Credit& m, lockstep::Context& cx) {
    credited = m.cents();
    cx.answer<Credited>(m.cents() == changed_answer ? 0 : credited);
  }
  void answered(const Credit& m, const Credited& result, lockstep::Context&) {
    answer = result.balance() == m.cents() ? m.cents() : 0;
  }
  void failed(const Credit&, lockstep::TrapKind, lockstep::Context&) {}
};

}  // namespace

int main(int argc, char** argv) {
  return lockstep::run<SecondBranch, regions::Link>(argc, argv, {.release = 2});
}
