// SPDX-License-Identifier: Apache-2.0
// Only the build of `./dev test --coverage` has this file. A program normally writes its line counts in exit(). Here it
// also writes them in _exit() and _Exit(), before it executes another program, and on SIGRTMAX, which tests/conftest.py
// sends in place of SIGKILL.
#include <fcntl.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <csignal>
#include <cstdarg>
#include <cstdlib>
#include <vector>

extern "C" void __gcov_dump();
extern "C" void __gcov_reset();

namespace lockstep {
namespace {

/// Without the reset, libgcov writes only once. The parent of a vfork() child would then lose its later counts.
void write_counts() {
  __gcov_dump();
  __gcov_reset();
}

void write_counts_and_die(int) {
  write_counts();
  std::raise(SIGKILL);
}

[[gnu::constructor]] void install_coverage_signal() {
  std::signal(SIGRTMAX, write_counts_and_die);
}

}  // namespace
}  // namespace lockstep

extern "C" void _exit(int status) {
  lockstep::write_counts();
  for (;;) ::syscall(SYS_exit_group, status);
}

extern "C" void _Exit(int status) noexcept {
  _exit(status);
}

extern "C" int fexecve(int file, char* const arguments[], char* const environment[]) noexcept {
  lockstep::write_counts();
  return static_cast<int>(::syscall(SYS_execveat, file, "", arguments, environment, AT_EMPTY_PATH));
}

extern "C" int execvp(const char* file, char* const arguments[]) noexcept {
  lockstep::write_counts();
  return ::execvpe(file, arguments, environ);
}

extern "C" int execl(const char* path, const char* first, ...) noexcept {
  std::vector arguments{const_cast<char*>(first)};
  std::va_list rest;
  va_start(rest, first);
  while (arguments.back() != nullptr) arguments.push_back(va_arg(rest, char*));
  va_end(rest);
  return execvp(path, arguments.data());
}
