// SPDX-License-Identifier: Apache-2.0

/// Counts deposits, and crashes or diverges on request. Release 3 fixes the divergence.

#include <lockstep/actor.hpp>
#include <lockstep/run.hpp>

#include <cstdint>
#include <cstdlib>

#include "till_generated.h"

namespace till {

/// Writes through a wild pointer.
void crash() {
  *reinterpret_cast<volatile int*>(0x4000'0000) = 1;
}

struct Till {
  static constexpr auto name = "till.Till";
  using Accepts = lockstep::Accepts<Deposit, CrashA, CrashB, CrashC, Diverge>;

  std::int64_t deposits = 0;
  std::int64_t divergences = 0;

  void on(const Deposit&, lockstep::Context& cx) { cx.reply<Count>(++deposits); }

  // A type of request is banned after its crash, so each crash needs its own.
  void on(const CrashA&, lockstep::Context&) { crash(); }
  void on(const CrashB&, lockstep::Context&) { crash(); }
  void on(const CrashC&, lockstep::Context&) { crash(); }

  void on(const Diverge& message, lockstep::Context&) {
    const char* const member = std::getenv("LOCKSTEP_CLUSTER_NODE");
    if (TILL_RELEASE < 3 && member != nullptr && flatbuffers::GetStringView(message.member()) == member) ++divergences;
  }
};

}  // namespace till

int main(int argc, char** argv) {
  lockstep::Program program;
  program.release = TILL_RELEASE;
  return lockstep::run<till::Till>(argc, argv, program);
}
