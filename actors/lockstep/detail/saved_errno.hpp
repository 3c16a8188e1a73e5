// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <cerrno>

namespace lockstep::detail {

/// Restores errno at the end of a scope. A system call or malloc() may set errno even if it succeeds, and on only some
/// hosts. The SDK therefore creates one of these wherever it makes such a call while a handler runs.
class SavedErrno {
 public:
  SavedErrno() = default;
  ~SavedErrno() { errno = saved_; }
  SavedErrno(const SavedErrno&) = delete;
  SavedErrno& operator=(const SavedErrno&) = delete;

 private:
  int saved_ = errno;
};

}  // namespace lockstep::detail
