// SPDX-License-Identifier: Apache-2.0
#include "replay/checks/system_calls.hpp"

#ifdef __x86_64__

#include <dlfcn.h>
#include <fcntl.h>
#include <sys/syscall.h>

#include <algorithm>
#include <string>

#include "base/descriptor.hpp"

namespace lockstep {
namespace {

struct NamedSystemCall {
  long number;
  CallKind kind;
  const char* name;
};

/// Names of common system calls, for reports. Calls that are missing from this list are forbidden in handlers too.
constexpr NamedSystemCall named_system_calls[] = {
    {SYS_clock_gettime, CallKind::clock, "clock_gettime"},
    {SYS_clock_getres, CallKind::clock, "clock_getres"},
    {SYS_gettimeofday, CallKind::clock, "gettimeofday"},
    {SYS_time, CallKind::clock, "time"},
    {SYS_getrandom, CallKind::entropy, "getrandom"},
    {SYS_getcpu, CallKind::environment, "getcpu"},
    {SYS_getpid, CallKind::environment, "getpid"},
    {SYS_gettid, CallKind::environment, "gettid"},
    {SYS_sched_getaffinity, CallKind::environment, "sched_getaffinity"},
    {SYS_uname, CallKind::environment, "uname"},
    {SYS_access, CallKind::file, "access"},
    {SYS_newfstatat, CallKind::file, "stat"},
    {SYS_openat, CallKind::file, "openat"},
    {SYS_pread64, CallKind::file, "pread"},
    {SYS_read, CallKind::file, "read"},
    {SYS_socket, CallKind::file, "socket"},
    {SYS_write, CallKind::file, "write"},
    {SYS_clone, CallKind::thread, "clone"},
    {SYS_clone3, CallKind::thread, "clone3"},
    {SYS_fork, CallKind::thread, "fork"},
    {SYS_vfork, CallKind::thread, "vfork"},
};

std::array<std::uintptr_t, std::size(named_system_calls)> vdso_return_instructions;

}  // namespace

LOCKSTEP_UNINSTRUMENTED bool is_harmless_system_call(long number, greg_t first_argument) {
  switch (number) {
    case SYS_brk:
    case SYS_madvise:
    case SYS_mmap:
    case SYS_mprotect:
    case SYS_mremap:
    case SYS_munmap:
    case SYS_clock_nanosleep:
    case SYS_futex:
    case SYS_nanosleep:
    case SYS_sched_yield:
      return true;
    case SYS_fstat:
    case SYS_ioctl:
    case SYS_newfstatat:
    case SYS_write:
    case SYS_writev:
      return static_cast<int>(first_argument) == STDOUT_FILENO || static_cast<int>(first_argument) == STDERR_FILENO;
    case SYS_sigaltstack:
      return first_argument == 0;  // AddressSanitizer queries the signal stack for each exception.
    default:
      return false;
  }
}

bool can_run_in_signal_handler(long number) {
  constexpr long others[] = {SYS_execve, SYS_execveat, SYS_kill, SYS_rt_sigreturn, SYS_sigaltstack, SYS_tgkill};
  return describe_system_call(number).kind != CallKind::thread && std::ranges::count(others, number) == 0;
}

LoggedCall describe_system_call(long number) {
  for (const NamedSystemCall& call : named_system_calls)
    if (call.number == number) return {.kind = call.kind, .name = call.name, .number = number};
  return {.number = number};
}

LOCKSTEP_UNINSTRUMENTED void run_system_call(greg_t* registers) {
  asm volatile("movq %4, %%r10; movq %5, %%r8; movq %6, %%r9; syscall"
               : "+a"(registers[REG_RAX])
               : "D"(registers[REG_RDI]), "S"(registers[REG_RSI]), "d"(registers[REG_RDX]), "r"(registers[REG_R10]),
                 "r"(registers[REG_R8]), "r"(registers[REG_R9])
               : "rcx", "r8", "r9", "r10", "r11", "memory");
}

void rewrite_vdso() {
  void* const vdso = dlopen("linux-vdso.so.1", RTLD_LAZY | RTLD_NOLOAD);
  const Descriptor memory(::open("/proc/self/mem", O_WRONLY | O_CLOEXEC));
  if (vdso == nullptr || !memory.is_open()) return;
  std::size_t rewritten = 0;
  for (const NamedSystemCall& call : named_system_calls) {
    const auto entry = reinterpret_cast<std::uintptr_t>(dlsym(vdso, (std::string("__vdso_") + call.name).c_str()));
    // mov $number, %eax; syscall; ret. Functions are 16-byte aligned, so these 8 bytes always fit.
    const std::uint64_t code = 0xC3'050F'00000000'B8 | static_cast<std::uint64_t>(call.number) << 8U;
    if (entry != 0 && entry % 16 == 0 && pwrite(memory.get(), &code, sizeof code, static_cast<off_t>(entry)) > 0)
      vdso_return_instructions[rewritten++] = entry + sizeof code - 1;
  }
}

bool is_rewritten_vdso(std::uintptr_t address) {
  return std::ranges::count(vdso_return_instructions, address) != 0;
}

}  // namespace lockstep

#endif
