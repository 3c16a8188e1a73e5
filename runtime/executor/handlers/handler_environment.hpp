// SPDX-License-Identifier: Apache-2.0
#pragma once

/// HandlerEnvironment gives application code the same thread and process state on every member and in every replay.
/// Application code includes handlers, constructors, start(), queries and migration hooks.
///
///     prepare_process()   the time zone is UTC
///     enter_thread()      the C and C++ locales are "C", and each new HashMap gets the hash secret
///     reset()             errno is 0, and the floating-point modes and exception flags have their defaults
///
/// The earlier state is not restored. One thread at a time may use an object.

#include <locale.h>  // <clocale> need not declare uselocale().

#include <cerrno>
#include <cfenv>
#include <cstdint>
#include <cstdlib>
#include <ctime>
#include <locale>
#include <mutex>
#include <string_view>

#include "lockstep/detail/hash_buckets.hpp"

namespace lockstep {

class HandlerEnvironment {
 public:
  explicit HandlerEnvironment(const HashSecret& hash_secret) : hash_secret_(hash_secret) { prepare_process(); }

  /// Sets the time zone. setenv() is not thread-safe, so a program calls this before it starts a thread.
  static void prepare_process() {
    static std::mutex mutex;
    const std::lock_guard lock(mutex);
    // A POSIX rule needs no file from the host.
    if (const char* const zone = std::getenv("TZ"); zone == nullptr || std::string_view(zone) != "UTC0")
      ::setenv("TZ", "UTC0", 1);
    ::tzset();
  }

  /// Prepares the calling thread, and includes reset(). Call whenever the thread may have changed or run other code:
  /// before each batch or part of a batch, each query and each actor's migration.
  void enter_thread() {
    detail::thread_hash_secret = hash_secret_;
    ::uselocale(c_locale_);  // After this, setlocale() no longer affects the thread.
    if (std::locale() != std::locale::classic()) std::locale::global(std::locale::classic());
    errno_ = &errno;
    reset();
  }

  void reset_errno() const { *errno_ = 0; }
  /// Clears the state that the runtime or an earlier handler left in the thread. Call directly before application code,
  /// on the thread of the last enter_thread().
  void reset() const {
    *errno_ = 0;
#if defined(__x86_64__)
    // Both values select rounding to nearest and mask all exceptions. The MXCSR value also clears the exception flags,
    // flush-to-zero and denormals-are-zero. See the System V x86-64 ABI, "Process Initialization".
    static constexpr std::uint32_t mxcsr = 0x1F80;
    static constexpr std::uint16_t x87_control = 0x037F;
    std::uint16_t x87_status = 0;
    asm volatile("ldmxcsr %1; fnstsw %0" : "=a"(x87_status) : "m"(mxcsr));
    if ((x87_status & 0xFFU) != 0) [[unlikely]] {
      asm volatile("fnclex");
    }
    asm volatile("fldcw %0" : : "m"(x87_control));
#elif defined(__aarch64__)
    // Both registers are 0 by default. A write can stall the pipeline, so read them first.
    std::uint64_t control = 0;
    std::uint64_t status = 0;
    asm volatile("mrs %0, fpcr; mrs %1, fpsr" : "=r"(control), "=r"(status));
    if ((control | status) != 0) [[unlikely]] {
      asm volatile("msr fpcr, xzr; msr fpsr, xzr");
    }
#else
    std::fesetenv(FE_DFL_ENV);
#endif
  }

 private:
  HashSecret hash_secret_;
  int* errno_ = &errno;                                         // Saves the call to __errno_location() in reset().
  locale_t c_locale_ = ::newlocale(LC_ALL_MASK, "C", nullptr);  // A static object of the C library, so never freed.
};

}  // namespace lockstep
