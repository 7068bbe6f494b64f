<Objs Version="1.1.0.1" xmlns="http://schemas.microsoft.com/powershell/2004/04">
  <Obj RefId="0">
    <TN RefId="0">
      <T>Deserialized.Microsoft.Exchange.Data.ReceiveConnector</T>
      <T>Deserialized.System.Object</T>
    </TN>
    <ToString>Microsoft.Exchange.Data.ReceiveConnector</ToString>
    <Props>
      <Obj N="AuthMechanism" RefId="1">
        <TN RefId="1">
          <T>Deserialized.Microsoft.Exchange.Data.AuthMechanisms</T>
          <T>Deserialized.System.Enum</T>
          <T>Deserialized.System.ValueType</T>
          <T>Deserialized.System.Object</T>
        </TN>
        <ToString>Tls, Integrated, BasicAuth, BasicAuthRequireTLS, ExchangeServer</ToString>
        <I32>31</I32>
      </Obj>
      <Obj N="Bindings" RefId="2">
        <TN RefId="2">
          <T>Deserialized.Microsoft.Exchange.Data.MultiValuedProperty`1[[Microsoft.Exchange.Data.IPBinding, v5csf35u.yns, Version=0.0.0.0, Culture=neutral, PublicKeyToken=null]]</T>
          <T>Deserialized.System.Collections.Generic.List`1[[Microsoft.Exchange.Data.IPBinding, v5csf35u.yns, Version=0.0.0.0, Culture=neutral, PublicKeyToken=null]]</T>
          <T>Deserialized.System.Object</T>
        </TN>
        <LST>
          <Obj RefId="3">
            <TN RefId="3">
              <T>Deserialized.Microsoft.Exchange.Data.IPBinding</T>
              <T>Deserialized.System.Object</T>
            </TN>
            <ToString>[::]:25</ToString>
            <Props>
              <Obj N="Address" RefId="4">
                <TN RefId="4">
                  <T>System.Net.IPAddress</T>
                  <T>System.Object</T>
                </TN>
                <ToString>::</ToString>
                <Props>
                  <S N="AddressFamily">InterNetworkV6</S>
                  <I64 N="ScopeId">0</I64>
                  <B N="IsIPv6Multicast">false</B>
                  <B N="IsIPv6LinkLocal">false</B>
                  <B N="IsIPv6SiteLocal">false</B>
                  <B N="IsIPv6Teredo">false</B>
                  <B N="IsIPv6UniqueLocal">false</B>
                  <B N="IsIPv4MappedToIPv6">false</B>
                </Props>
                <MS>
                  <S N="IPAddressToString">::</S>
                </MS>
              </Obj>
              <I32 N="Port">25</I32>
            </Props>
          </Obj>
          <Obj RefId="5">
            <TNRef RefId="3" />
            <ToString>0.0.0.0:25</ToString>
            <Props>
              <Obj N="Address" RefId="6">
                <TNRef RefId="4" />
                <ToString>0.0.0.0</ToString>
                <Props>
                  <S N="AddressFamily">InterNetwork</S>
                  <B N="IsIPv6Multicast">false</B>
                  <B N="IsIPv6LinkLocal">false</B>
                  <B N="IsIPv6SiteLocal">false</B>
                  <B N="IsIPv6Teredo">false</B>
                  <B N="IsIPv6UniqueLocal">false</B>
                  <B N="IsIPv4MappedToIPv6">false</B>
                  <I64 N="Address">0</I64>
                </Props>
                <MS>
                  <S N="IPAddressToString">0.0.0.0</S>
                </MS>
              </Obj>
              <I32 N="Port">25</I32>
            </Props>
          </Obj>
        </LST>
      </Obj>
      <TS N="ConnectionTimeout">PT20M</TS>
      <Obj N="Fqdn" RefId="7">
        <TN RefId="5">
          <T>Deserialized.Microsoft.Exchange.Data.SmtpDomain</T>
          <T>Deserialized.System.Object</T>
        </TN>
        <ToString>smtp.corp.example</ToString>
        <Props>
          <S N="Domain">smtp.corp.example</S>
        </Props>
      </Obj>
      <B N="Enabled">true</B>
      <Obj N="MessageRateLimit" RefId="8">
        <TN RefId="6">
          <T>Deserialized.Microsoft.Exchange.Data.Unlimited`1[[System.Int32, System.Private.CoreLib, Version=10.0.0.0, Culture=neutral, PublicKeyToken=7cec85d7bea7798e]]</T>
          <T>Deserialized.System.ValueType</T>
          <T>Deserialized.System.Object</T>
        </TN>
        <ToString>Unlimited</ToString>
        <Props>
          <B N="IsUnlimited">true</B>
        </Props>
      </Obj>
      <Obj N="MaxInboundConnectionPerSource" RefId="9">
        <TNRef RefId="6" />
        <ToString>50</ToString>
        <Props>
          <B N="IsUnlimited">false</B>
          <I32 N="Value">50</I32>
        </Props>
      </Obj>
      <Obj N="MaxMessageSize" RefId="10">
        <TN RefId="7">
          <T>Deserialized.Microsoft.Exchange.Data.ByteQuantifiedSize</T>
          <T>Deserialized.System.ValueType</T>
          <T>Deserialized.System.Object</T>
        </TN>
        <ToString>50 MB (52,428,800 bytes)</ToString>
      </Obj>
      <Obj N="PermissionGroups" RefId="11">
        <TN RefId="8">
          <T>Deserialized.Microsoft.Exchange.Data.PermissionGroups</T>
          <T>Deserialized.System.Enum</T>
          <T>Deserialized.System.ValueType</T>
          <T>Deserialized.System.Object</T>
        </TN>
        <ToString>AnonymousUsers, Custom</ToString>
        <I32>33</I32>
      </Obj>
      <Obj N="RemoteIPRanges" RefId="12">
        <TN RefId="9">
          <T>Deserialized.Microsoft.Exchange.Data.MultiValuedProperty`1[[Microsoft.Exchange.Data.IPRange, v5csf35u.yns, Version=0.0.0.0, Culture=neutral, PublicKeyToken=null]]</T>
          <T>Deserialized.System.Collections.Generic.List`1[[Microsoft.Exchange.Data.IPRange, v5csf35u.yns, Version=0.0.0.0, Culture=neutral, PublicKeyToken=null]]</T>
          <T>Deserialized.System.Object</T>
        </TN>
        <LST>
          <Obj RefId="13">
            <TN RefId="10">
              <T>Deserialized.Microsoft.Exchange.Data.IPRange</T>
              <T>Deserialized.System.Object</T>
            </TN>
            <ToString>10.20.31.0/26</ToString>
            <Props>
              <Obj N="LowerBound" RefId="14">
                <TNRef RefId="4" />
                <ToString>10.20.31.0</ToString>
                <Props>
                  <S N="AddressFamily">InterNetwork</S>
                  <B N="IsIPv6Multicast">false</B>
                  <B N="IsIPv6LinkLocal">false</B>
                  <B N="IsIPv6SiteLocal">false</B>
                  <B N="IsIPv6Teredo">false</B>
                  <B N="IsIPv6UniqueLocal">false</B>
                  <B N="IsIPv4MappedToIPv6">false</B>
                  <I64 N="Address">2036746</I64>
                </Props>
                <MS>
                  <S N="IPAddressToString">10.20.31.0</S>
                </MS>
              </Obj>
              <Obj N="UpperBound" RefId="15">
                <TNRef RefId="4" />
                <ToString>10.20.31.63</ToString>
                <Props>
                  <S N="AddressFamily">InterNetwork</S>
                  <B N="IsIPv6Multicast">false</B>
                  <B N="IsIPv6LinkLocal">false</B>
                  <B N="IsIPv6SiteLocal">false</B>
                  <B N="IsIPv6Teredo">false</B>
                  <B N="IsIPv6UniqueLocal">false</B>
                  <B N="IsIPv4MappedToIPv6">false</B>
                  <I64 N="Address">1059001354</I64>
                </Props>
                <MS>
                  <S N="IPAddressToString">10.20.31.63</S>
                </MS>
              </Obj>
              <S N="Expression">10.20.31.0/26</S>
            </Props>
          </Obj>
          <Obj RefId="16">
            <TNRef RefId="10" />
            <ToString>10.20.32.7</ToString>
            <Props>
              <Obj N="LowerBound" RefId="17">
                <TNRef RefId="4" />
                <ToString>10.20.32.7</ToString>
                <Props>
                  <S N="AddressFamily">InterNetwork</S>
                  <B N="IsIPv6Multicast">false</B>
                  <B N="IsIPv6LinkLocal">false</B>
                  <B N="IsIPv6SiteLocal">false</B>
                  <B N="IsIPv6Teredo">false</B>
                  <B N="IsIPv6UniqueLocal">false</B>
                  <B N="IsIPv4MappedToIPv6">false</B>
                  <I64 N="Address">119542794</I64>
                </Props>
                <MS>
                  <S N="IPAddressToString">10.20.32.7</S>
                </MS>
              </Obj>
              <Obj N="UpperBound" RefId="18">
                <TNRef RefId="4" />
                <ToString>10.20.32.7</ToString>
                <Props>
                  <S N="AddressFamily">InterNetwork</S>
                  <B N="IsIPv6Multicast">false</B>
                  <B N="IsIPv6LinkLocal">false</B>
                  <B N="IsIPv6SiteLocal">false</B>
                  <B N="IsIPv6Teredo">false</B>
                  <B N="IsIPv6UniqueLocal">false</B>
                  <B N="IsIPv4MappedToIPv6">false</B>
                  <I64 N="Address">119542794</I64>
                </Props>
                <MS>
                  <S N="IPAddressToString">10.20.32.7</S>
                </MS>
              </Obj>
              <S N="Expression">10.20.32.7</S>
            </Props>
          </Obj>
          <Obj RefId="19">
            <TNRef RefId="10" />
            <ToString>10.20.33.10-10.20.33.19</ToString>
            <Props>
              <Obj N="LowerBound" RefId="20">
                <TNRef RefId="4" />
                <ToString>10.20.33.10</ToString>
                <Props>
                  <S N="AddressFamily">InterNetwork</S>
                  <B N="IsIPv6Multicast">false</B>
                  <B N="IsIPv6LinkLocal">false</B>
                  <B N="IsIPv6SiteLocal">false</B>
                  <B N="IsIPv6Teredo">false</B>
                  <B N="IsIPv6UniqueLocal">false</B>
                  <B N="IsIPv4MappedToIPv6">false</B>
                  <I64 N="Address">169939978</I64>
                </Props>
                <MS>
                  <S N="IPAddressToString">10.20.33.10</S>
                </MS>
              </Obj>
              <Obj N="UpperBound" RefId="21">
                <TNRef RefId="4" />
                <ToString>10.20.33.19</ToString>
                <Props>
                  <S N="AddressFamily">InterNetwork</S>
                  <B N="IsIPv6Multicast">false</B>
                  <B N="IsIPv6LinkLocal">false</B>
                  <B N="IsIPv6SiteLocal">false</B>
                  <B N="IsIPv6Teredo">false</B>
                  <B N="IsIPv6UniqueLocal">false</B>
                  <B N="IsIPv4MappedToIPv6">false</B>
                  <I64 N="Address">320934922</I64>
                </Props>
                <MS>
                  <S N="IPAddressToString">10.20.33.19</S>
                </MS>
              </Obj>
              <S N="Expression">10.20.33.10-10.20.33.19</S>
            </Props>
          </Obj>
          <Obj RefId="22">
            <TNRef RefId="10" />
            <ToString>2001:db8:20::/64</ToString>
            <Props>
              <Obj N="LowerBound" RefId="23">
                <TNRef RefId="4" />
                <ToString>2001:db8:20::</ToString>
                <Props>
                  <S N="AddressFamily">InterNetworkV6</S>
                  <I64 N="ScopeId">0</I64>
                  <B N="IsIPv6Multicast">false</B>
                  <B N="IsIPv6LinkLocal">false</B>
                  <B N="IsIPv6SiteLocal">false</B>
                  <B N="IsIPv6Teredo">false</B>
                  <B N="IsIPv6UniqueLocal">false</B>
                  <B N="IsIPv4MappedToIPv6">false</B>
                </Props>
                <MS>
                  <S N="IPAddressToString">2001:db8:20::</S>
                </MS>
              </Obj>
              <Obj N="UpperBound" RefId="24">
                <TNRef RefId="4" />
                <ToString>2001:db8:20:0:ffff:ffff:ffff:ffff</ToString>
                <Props>
                  <S N="AddressFamily">InterNetworkV6</S>
                  <I64 N="ScopeId">0</I64>
                  <B N="IsIPv6Multicast">false</B>
                  <B N="IsIPv6LinkLocal">false</B>
                  <B N="IsIPv6SiteLocal">false</B>
                  <B N="IsIPv6Teredo">false</B>
                  <B N="IsIPv6UniqueLocal">false</B>
                  <B N="IsIPv4MappedToIPv6">false</B>
                </Props>
                <MS>
                  <S N="IPAddressToString">2001:db8:20:0:ffff:ffff:ffff:ffff</S>
                </MS>
              </Obj>
              <S N="Expression">2001:db8:20::/64</S>
            </Props>
          </Obj>
        </LST>
      </Obj>
      <B N="RequireTLS">false</B>
      <Obj N="Server" RefId="25">
        <TN RefId="11">
          <T>Deserialized.Microsoft.Exchange.Data.ADObjectId</T>
          <T>Deserialized.System.Object</T>
        </TN>
        <ToString>EX01</ToString>
        <Props>
          <S N="DistinguishedName">CN=EX01,CN=Servers,CN=Corp,DC=corp,DC=example</S>
          <S N="Name">EX01</S>
        </Props>
      </Obj>
      <S N="Name">Relay for the printers and scanners of the third floor, east wing</S>
      <Obj N="Identity" RefId="26">
        <TNRef RefId="11" />
        <ToString>EX01\Relay for the printers and scanners of the third floor, east wing</ToString>
        <Props>
          <S N="DistinguishedName">CN=Relay for the printers and scanners of the third floor\, east wing,CN=SMTP Receive Connectors,CN=Protocols,CN=EX01,CN=Servers,CN=Corp,DC=corp,DC=example</S>
          <S N="Name">Relay for the printers and scanners of the third floor, east wing</S>
        </Props>
      </Obj>
    </Props>
  </Obj>
</Objs>