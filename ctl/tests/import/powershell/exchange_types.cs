// Stand-ins for Exchange's types, for write.ps1. They have only what an import reads, and are not taken from Exchange.
using System;
using System.Collections.Generic;
using System.Globalization;
using System.Net;

namespace Microsoft.Exchange.Data
{
    [Flags] public enum AuthMechanisms { None = 0, Tls = 1, Integrated = 2, BasicAuth = 4, BasicAuthRequireTLS = 8, ExchangeServer = 16 }
    [Flags] public enum PermissionGroups { None = 0, AnonymousUsers = 1, ExchangeUsers = 2, Custom = 32 }
    public enum AcceptedDomainType { Authoritative, ExternalRelay, InternalRelay }
    public enum TlsAuthLevel { EncryptionOnly = 1, CertificateValidation, DomainValidation }

    public class MultiValuedProperty<T> : List<T> { }

    public class ADObjectId(string shown, string distinguishedName)
    {
        public string DistinguishedName => distinguishedName;
        public string Name => shown.Split('\\')[^1];
        public override string ToString() => shown;
    }

    public class IPBinding(string address, int port)
    {
        public IPAddress Address => IPAddress.Parse(address);
        public int Port => port;
        public override string ToString() => new IPEndPoint(Address, port).ToString();
    }

    public class IPRange(string expression, string first, string last)
    {
        public IPAddress LowerBound => IPAddress.Parse(first);
        public IPAddress UpperBound => IPAddress.Parse(last);
        public string Expression => expression;
        public override string ToString() => expression;
    }

    // It has no public property.
    public struct ByteQuantifiedSize(long megabytes)
    {
        public override string ToString() =>
            string.Format(CultureInfo.InvariantCulture, "{0} MB ({1:N0} bytes)", megabytes, megabytes << 20);
    }

    public struct Unlimited<T>(bool isUnlimited, T value)
    {
        public bool IsUnlimited => isUnlimited;
        public T Value => isUnlimited ? throw new InvalidOperationException() : value;
        public override string ToString() => isUnlimited ? "Unlimited" : value.ToString();
    }

    public class SmtpDomain(string domain)
    {
        public string Domain => domain;
        public override string ToString() => domain;
    }

    public class SmtpDomainWithSubdomains(string address)
    {
        public string Address => address;
        public bool IncludeSubDomains => address.StartsWith('*');
        public string Domain => address.StartsWith("*.") ? address[2..] : address;
        public SmtpDomain SmtpDomain => new(Domain);
        public bool IsStar => address == "*";
        public override string ToString() => address;
    }

    public class AddressSpace(string address, int cost)
    {
        public string Type => "SMTP";
        public string Address => address;
        public int Cost => cost;
        public string Domain => address.StartsWith("*.") ? address[2..] : address;
        public bool IncludeSubDomains => address.StartsWith('*');
        public override string ToString() => $"SMTP:{address};{cost}";
    }

    public class Hostname(string name)
    {
        public string HostnameString => name;
        public override string ToString() => name;
    }

    public class SmartHost(string text)
    {
        public bool IsIPAddress => text.StartsWith('[');
        public IPAddress Address => IsIPAddress ? IPAddress.Parse(text.Trim('[', ']')) : null;
        public Hostname Domain => IsIPAddress ? null : new(text);
        public override string ToString() => text;
    }

    public class IdParameter(string identity)
    {
        public string RawIdentity => identity;
        public override string ToString() => identity;
    }

    public class ReceiveConnector
    {
        public AuthMechanisms AuthMechanism { get; set; }
        public MultiValuedProperty<IPBinding> Bindings { get; } = new();
        public TimeSpan ConnectionTimeout { get; set; }
        public SmtpDomain Fqdn { get; set; }
        public bool Enabled { get; set; } = true;
        public Unlimited<int> MessageRateLimit { get; set; }
        public Unlimited<int> MaxInboundConnectionPerSource { get; set; }
        public ByteQuantifiedSize MaxMessageSize { get; set; }
        public PermissionGroups PermissionGroups { get; set; }
        public MultiValuedProperty<IPRange> RemoteIPRanges { get; } = new();
        public bool RequireTLS { get; set; }
        public ADObjectId Server { get; set; }
        public string Name => Identity.Name;
        public ADObjectId Identity { get; set; }
    }

    public class ADAcePresentationObject
    {
        public IdParameter[] ExtendedRights { get; set; }
        public IdParameter User { get; set; }
        public ADObjectId Identity { get; set; }
        public System.Management.Automation.SwitchParameter Deny { get; set; }
    }

    public class AcceptedDomain
    {
        public SmtpDomainWithSubdomains DomainName { get; set; }
        public AcceptedDomainType DomainType { get; set; }
        public string Name { get; set; }
    }

    public class SmtpSendConnectorConfig
    {
        public MultiValuedProperty<AddressSpace> AddressSpaces { get; } = new();
        public bool Enabled { get; set; } = true;
        public Unlimited<ByteQuantifiedSize> MaxMessageSize { get; set; }
        public string Name { get; set; }
        public int Port { get; set; }
        public bool RequireTLS { get; set; }
        public MultiValuedProperty<SmartHost> SmartHosts { get; } = new();
        public IPAddress SourceIPAddress { get; set; } = IPAddress.Any;
        public TlsAuthLevel? TlsAuthLevel { get; set; }
        public SmtpDomainWithSubdomains TlsDomain { get; set; }
    }
}
