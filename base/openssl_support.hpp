// SPDX-License-Identifier: Apache-2.0
#pragma once

/// OpenSSL helpers that the node and the client library share. Thread-safe.

#include <openssl/bio.h>
#include <openssl/err.h>

#include <cstddef>
#include <span>
#include <string>

#include "base/error.hpp"
#include "lockstep/detail/assert.hpp"

namespace lockstep {

/// Returns the OpenSSL error message and clears this thread's error queue.
inline std::string openssl_error() {
  const unsigned long error = ERR_peek_error();  // The first error is the root cause.
  ERR_clear_error();
  if (ERR_SYSTEM_ERROR(error)) return errno_text(ERR_GET_REASON(error));
  const char* const reason = ERR_reason_error_string(error);
  return reason != nullptr ? reason : "OpenSSL error " + std::to_string(error);
}

/// Returns a BIO that calls transport.read_raw(span) and transport.write_raw(span). Each returns the
/// number of bytes transferred, or 0 to make OpenSSL retry later. `transport` must outlive the BIO.
template <class Transport>
BIO* make_transport_bio(Transport& transport) {
  static const BIO_METHOD* const method = [] {
    BIO_METHOD* const made = BIO_meth_new(BIO_get_new_index() | BIO_TYPE_SOURCE_SINK, "lockstep");
    BIO_meth_set_read_ex(made, [](BIO* bio, char* into, std::size_t size, std::size_t* done) {
      *done = static_cast<Transport*>(BIO_get_data(bio))->read_raw(std::as_writable_bytes(std::span(into, size)));
      BIO_clear_retry_flags(bio);
      if (*done == 0) BIO_set_retry_read(bio);
      return *done != 0 ? 1 : -1;
    });
    BIO_meth_set_write_ex(made, [](BIO* bio, const char* from, std::size_t size, std::size_t* done) {
      *done = static_cast<Transport*>(BIO_get_data(bio))->write_raw(std::as_bytes(std::span(from, size)));
      BIO_clear_retry_flags(bio);
      if (*done == 0) BIO_set_retry_write(bio);
      return *done != 0 ? 1 : -1;
    });
    BIO_meth_set_ctrl(made, [](BIO*, int command, long, void*) { return command == BIO_CTRL_FLUSH ? 1L : 0L; });
    return made;
  }();
  BIO* const created = BIO_new(method);
  LOCKSTEP_ASSERT(created != nullptr, "OpenSSL is out of memory");
  BIO_set_data(created, &transport);
  BIO_set_init(created, 1);
  return created;
}

}  // namespace lockstep
