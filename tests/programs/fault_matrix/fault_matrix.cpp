// SPDX-License-Identifier: Apache-2.0

/// Runs the actor of worker.hpp with real crashes.

#include <lockstep/run.hpp>

#include <cstdint>
#include <cstdlib>

#include "tests/programs/fault_matrix/worker.hpp"

namespace fault_matrix {
namespace {

// These variables are volatile so that the compiler keeps the faults.
volatile bool forever = true;
volatile std::uintptr_t unmapped = 0x4000'0000;

[[gnu::noinline]] void recurse() {
  if (forever) recurse();
  forever = true;  // This prevents a tail call.
}

}  // namespace

bool are_faults_enabled() {
  return std::getenv("LOCKSTEP_MIGRATION") == nullptr;
}

void crash(Fault fault) {
  if (fault == Fault::WildPointer) *reinterpret_cast<volatile int*>(unmapped) = 1;
  if (fault == Fault::StackOverflow) recurse();
  while (fault == Fault::EndlessLoop && forever) continue;
}

}  // namespace fault_matrix

int main(int argc, char** argv) {
  using Worker = fault_matrix::Worker<lockstep::Transaction>;
  return lockstep::run<Worker>(argc, argv, {.release = FAULT_MATRIX_RELEASE});
}
