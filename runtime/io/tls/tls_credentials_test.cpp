// SPDX-License-Identifier: Apache-2.0
#include "runtime/io/tls/tls_credentials.hpp"

#include <doctest/doctest.h>
#include <sys/stat.h>

#include <ctime>
#include <fstream>

#include "journal/testing/scratch_directory.hpp"
#include "runtime/io/testing/test_authority.hpp"

using namespace lockstep;
using namespace lockstep::io;
using lockstep::testing::TestAuthority;

namespace {

/// Why these are refused.
std::string rejection(const TlsFiles& files) {
  const auto loaded = TlsCredentials::load(files);
  REQUIRE_FALSE(loaded);
  CHECK(loaded.error().code == ErrorCode::usage);
  return loaded.error().message;
}

bool says(const std::string& text, const std::string& part) {
  CAPTURE(text);
  return text.find(part) != std::string::npos;
}

}  // namespace

TEST_CASE("a certificate that the authority signed is good until it, or the authority's, expires") {
  const ScratchDirectory scratch;
  TestAuthority authority(scratch.path(), "authority");
  const auto near = TlsCredentials::load(authority.issue("near"));
  REQUIRE_MESSAGE(near, near.error().message);
  CHECK(near->expiry_s() - std::time(nullptr) > 89 * TestAuthority::day_s);
  CHECK(near->expiry_s() - std::time(nullptr) <= 90 * TestAuthority::day_s);
  const auto far = TlsCredentials::load(authority.issue("far", 0, 1000 * TestAuthority::day_s));
  REQUIRE(far);
  CHECK(far->expiry_s() - std::time(nullptr) <= 365 * TestAuthority::day_s);
}

TEST_CASE("what the other side would refuse is refused here, by the file's name") {
  const ScratchDirectory scratch;
  TestAuthority authority(scratch.path(), "authority");
  TestAuthority stranger(scratch.path(), "stranger");
  const TlsFiles good = authority.issue("good");

  const TlsFiles expired = authority.issue("expired", -2 * TestAuthority::day_s, -TestAuthority::day_s);
  CHECK(says(rejection(expired), expired.certificate + ": certificate has expired"));
  CHECK(says(rejection(authority.issue("early", TestAuthority::day_s)), "not yet valid"));
  TlsFiles foreign = stranger.issue("foreign");
  foreign.authority = good.authority;
  CHECK(says(rejection(foreign), foreign.certificate + ": unable to get"));

  TlsFiles mixed = good;
  mixed.key = authority.issue("other").key;
  CHECK(says(rejection(mixed), "belongs to another certificate than " + good.certificate));
  TlsFiles swapped = good;
  swapped.certificate = good.key;
  CHECK(says(rejection(swapped), "the certificate " + good.key + ": no start line"));
  for (std::string TlsFiles::* const file : {&TlsFiles::certificate, &TlsFiles::key, &TlsFiles::authority}) {
    TlsFiles missing = good;
    missing.*file += ".not";
    CHECK(says(rejection(missing), missing.*file + ": "));
  }
  ::chmod(good.key.c_str(), 0640);
  CHECK(says(rejection(good), "chmod 600"));
}
