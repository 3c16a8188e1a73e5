// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Certificate authority for tests. Writes PEM files to the given directory.

#include <openssl/evp.h>
#include <openssl/pem.h>
#include <openssl/x509v3.h>
#include <sys/stat.h>

#include <cstdio>
#include <memory>
#include <string>
#include <utility>

#include "lockstep/detail/assert.hpp"
#include "runtime/io/tls/tls_credentials.hpp"

namespace lockstep::testing {

class TestAuthority {
 public:
  static constexpr long day_s = 86'400;

  TestAuthority(std::string directory, std::string name) : directory_(std::move(directory)), name_(std::move(name)) {
    certificate_ = make(name_, key_.get(), 0, 365 * day_s, "critical,CA:TRUE");
    write(path(name_), [&](std::FILE* file) { return PEM_write_X509(file, certificate_.get()); });
  }

  /// Issues a certificate and key. The validity period is in seconds relative to now.
  [[nodiscard]] io::TlsFiles issue(const std::string& name, long from_s = -day_s, long until_s = 90 * day_s) {
    const Key key = new_key();
    const Certificate made = make(name, key.get(), from_s, until_s, "critical,CA:FALSE");
    write(path(name), [&](std::FILE* file) { return PEM_write_X509(file, made.get()); });
    write(path(name + "-key"), [&](std::FILE* file) {
      return PEM_write_PrivateKey(file, key.get(), nullptr, nullptr, 0, nullptr, nullptr);
    });
    return {path(name), path(name + "-key"), path(name_)};
  }
  /// Appends a certificate that nothing needs to the chain in `files`. `encoding` is that of its curve: "named_curve"
  /// or "explicit".
  void extend_chain(const io::TlsFiles& files, const char* encoding) {
    const Key key = new_key();
    EVP_PKEY_set_utf8_string_param(key.get(), "encoding", encoding);
    const Certificate made = make("unused", key.get(), -day_s, 90 * day_s, "critical,CA:FALSE");
    write(files.certificate, [&](std::FILE* file) { return PEM_write_X509(file, made.get()); }, "a");
  }
  /// Issues a certificate and loads it.
  [[nodiscard]] io::TlsCredentials credentials(const std::string& name) {
    auto loaded = io::TlsCredentials::load(issue(name));
    LOCKSTEP_ASSERT(loaded.has_value(), "test certificate must load");
    return std::move(*loaded);
  }

 private:
  struct Free {
    void operator()(EVP_PKEY* key) const { EVP_PKEY_free(key); }
    void operator()(X509* certificate) const { X509_free(certificate); }
  };
  using Key = std::unique_ptr<EVP_PKEY, Free>;
  using Certificate = std::unique_ptr<X509, Free>;

  static Key new_key() { return Key(EVP_PKEY_Q_keygen(nullptr, nullptr, "EC", "P-256")); }
  [[nodiscard]] std::string path(const std::string& name) const { return directory_ + "/" + name + ".pem"; }

  Certificate make(const std::string& name, EVP_PKEY* key, long from_s, long until_s, const char* constraints) {
    Certificate made(X509_new());
    X509_set_version(made.get(), X509_VERSION_3);
    ASN1_INTEGER_set(X509_get_serialNumber(made.get()), ++serial_);
    X509_gmtime_adj(X509_getm_notBefore(made.get()), from_s);
    X509_gmtime_adj(X509_getm_notAfter(made.get()), until_s);
    name_in(X509_get_subject_name(made.get()), name);
    name_in(X509_get_issuer_name(made.get()), name_);
    X509_set_pubkey(made.get(), key);
    X509_EXTENSION* const extension = X509V3_EXT_conf_nid(nullptr, nullptr, NID_basic_constraints, constraints);
    X509_add_ext(made.get(), extension, -1);
    X509_EXTENSION_free(extension);
    LOCKSTEP_ASSERT(X509_sign(made.get(), key_.get(), EVP_sha256()) != 0, "cannot sign the test certificate");
    return made;
  }
  static void name_in(X509_NAME* into, const std::string& name) {
    const auto* const text = reinterpret_cast<const unsigned char*>(name.c_str());
    X509_NAME_add_entry_by_txt(into, "CN", MBSTRING_UTF8, text, -1, -1, 0);
  }
  template <class Print>
  static void write(const std::string& path, Print print, const char* mode = "w") {
    std::FILE* const file = std::fopen(path.c_str(), mode);
    LOCKSTEP_ASSERT(file != nullptr && print(file) == 1 && std::fclose(file) == 0, "cannot write the test PEM file");
    ::chmod(path.c_str(), S_IRUSR | S_IWUSR);
  }

  std::string directory_;
  std::string name_;
  long serial_ = 0;
  Key key_ = new_key();
  Certificate certificate_;
};

}  // namespace lockstep::testing
