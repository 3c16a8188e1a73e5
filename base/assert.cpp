// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/assert.hpp"

#include <execinfo.h>

#include <cstdio>

#include "base/abort_process.hpp"
#include "base/audit.hpp"
#include "base/log.hpp"

namespace lockstep {

#if defined(__SANITIZE_ADDRESS__) || defined(__SANITIZE_THREAD__)
bool audits_are_enabled = true;
#elif defined(__has_feature)
bool audits_are_enabled = __has_feature(address_sanitizer) || __has_feature(thread_sanitizer);
#else
bool audits_are_enabled = false;
#endif
bool cross_checks_are_muted = false;

void assertion_failed(const char* condition, const char* cause, const char* file, int line) {
  std::fprintf(stderr, "lockstep: assertion failed: %s (%s) at %s:%d\n", cause, condition, file, line);
  void* frames[48];
  backtrace_symbols_fd(frames, backtrace(frames, 48), crash_report_descriptor());
  flush_log();
  abort_process();
}

}  // namespace lockstep
