// SPDX-License-Identifier: Apache-2.0
// Only the build of `./dev test --coverage` has this file. A program normally writes its line counts in exit(). Here it
// also writes them in _exit() and _Exit(), and on SIGRTMAX, which tests/conftest.py sends in place of SIGKILL.
#include <sys/syscall.h>
#include <unistd.h>

#include <csignal>
#include <cstdlib>

// NOLINTBEGIN(bugprone-reserved-identifier)
extern "C" void __gcov_dump();

extern "C" void _exit(int status) {
  __gcov_dump();
  for (;;) ::syscall(SYS_exit_group, status);
}

extern "C" void _Exit(int status) noexcept {
  _exit(status);
}
// NOLINTEND(bugprone-reserved-identifier)

namespace lockstep {
namespace {

void write_counts_and_die(int) {
  __gcov_dump();
  std::raise(SIGKILL);
}

[[gnu::constructor]] void install_coverage_signal() {
  std::signal(SIGRTMAX, write_counts_and_die);
}

}  // namespace
}  // namespace lockstep
