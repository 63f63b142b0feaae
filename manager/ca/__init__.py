"""The certificate authority: admits nodes by join token and renews their certificates.

Admission both issues the certificate and creates the node row, since a certificate without a row is rejected. The
package reads the cluster's root CA and join tokens.
"""
